package main

import (
	"encoding/hex"
	"encoding/json"
	"io"
	"reflect"
	"time"

	goyaml "go.yaml.in/yaml/v2"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/randfill"
	"sigs.k8s.io/yaml"
)

// texts need each style of YAML.
var texts = []string{
	"", "", "web", "web-10", "web-9", "Web", "a_b", "two words", "true", "No", "null", "~", "80", "0x1f", "1_000", "1e3", ".5", "-1",
	"1.2.3", "10.0.0.1", "12:30", "2026-01-02", "2026-01-02T03:04:05Z", "-", "- a", "--flag", "---", "a: b", "a:b", "a:", "a #b", "#", "*",
	"it's", "'", `"`, `\`, " a", "a ", "a\nb", "a\nb\n", "a\n\nb\n\n", " a\nb", "\n", "a \nb", "a\tb", "\x1b[0m", "größe", "🙂", "{}",
}

// sample is an object as the API server stores it, and as kubectl prints it.
type sample struct {
	Protobuf string `json:"protobuf"`
	YAML     string `json:"yaml"`
}

// writeSamples writes a line of JSON for each of several random objects of every kind.
func writeSamples(out io.Writer) error {
	// Ferrite does not fold long lines.
	goyaml.FutureLineWrap()
	codec := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	for _, k := range kinds() {
		for seed, nilChance := range []float64{0, 0.3, 0.7, 1} {
			object := reflect.New(k.goType).Interface().(runtime.Object)
			filler(int64(seed), nilChance).Fill(object)
			object.GetObjectKind().SetGroupVersionKind(k.name)
			stored, err := runtime.Encode(codec, object)
			if err != nil {
				return err
			}
			read, err := runtime.Decode(codec, stored)
			if err != nil {
				return err
			}
			text, err := yaml.Marshal(read)
			if err != nil {
				return err
			}
			if err := json.NewEncoder(out).Encode(sample{hex.EncodeToString(stored), string(text)}); err != nil {
				return err
			}
		}
	}
	return nil
}

func filler(seed int64, nilChance float64) *randfill.Filler {
	text := func(c randfill.Continue) string { return texts[c.Intn(len(texts))] }
	raw := []byte(`{"f:b":{".":{}},"f:a":[1,[2.5,null],{"k":[]}]}`)
	return randfill.NewWithSeed(seed).NilChance(nilChance).NumElements(1, 2).MaxDepth(20).Funcs(
		func(s *string, c randfill.Continue) { *s = text(c) },
		func(n *int32, c randfill.Continue) { *n = c.Int31n(4) - 1 },
		func(t *meta.MicroTime, c randfill.Continue) { t.Time = time.UnixMicro(c.Int63n(1 << 52)) },
		func(f *meta.FieldsV1, _ randfill.Continue) { _ = f.UnmarshalJSON(raw) },
		func(e *runtime.RawExtension, _ randfill.Continue) { e.Raw = raw },
		func(q *resource.Quantity, c randfill.Continue) {
			*q = *resource.NewMilliQuantity(c.Int63n(8)*500, resource.DecimalSI)
		},
		func(v *intstr.IntOrString, c randfill.Continue) {
			*v = intstr.Parse([]string{"0", "80", "http", "25%"}[c.Intn(4)])
		},
	)
}
