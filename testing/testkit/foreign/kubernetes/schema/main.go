// Command schema generates the table of crates/pure/kubernetes from the module k8s.io/api, and samples that test its reader.
//
//	go run ./schema table > ../../../../crates/pure/kubernetes/src/schema.txt
//	go run ./schema samples
//
// It reads the tags of the Go types, from which Kubernetes generates its .proto files. Only the tags say which fields are
// inlined or left out in YAML.
package main

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
)

func main() {
	var err error
	switch strings.Join(os.Args[1:], " ") {
	case "table":
		err = writeTable(os.Stdout)
	case "samples":
		err = writeSamples(os.Stdout)
	default:
		err = fmt.Errorf("usage: schema table|samples")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// kind is a built-in kind in one version.
type kind struct {
	name   schema.GroupVersionKind
	goType reflect.Type
}

// kinds returns the kinds that have object metadata, in a fixed order.
func kinds() []kind {
	var found []kind
	for name, goType := range scheme.Scheme.AllKnownTypes() {
		if _, isObject := goType.FieldByName("ObjectMeta"); isObject {
			found = append(found, kind{name, goType})
		}
	}
	slices.SortFunc(found, func(a, b kind) int { return strings.Compare(a.name.String(), b.name.String()) })
	return found
}
