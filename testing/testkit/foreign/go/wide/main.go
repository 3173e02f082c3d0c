// Command wide measures each feature on etcd and on Ferrite, and prints the ratios as a table.
//
// Each row gets a new member of each program. It does a fixed amount of work, and checks the result.
package main

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

// A row is one feature at one size.
type row struct {
	name string
	// flags are further flags of the member.
	flags []string
	// prepare is not measured. It may be nil.
	prepare func(r *run)
	work    func(r *run)
}

const header = `| feature | etcd's CPU time | CPU × | time × | memory × |
|---|---:|---:|---:|---:|
`

// goal is the highest ratio of CPU time that is not marked.
const goal = 0.5

var ferrite = flag.String("ferrite", "", "directory with Ferrite's programs")

func main() {
	oracle := flag.String("oracle", "", "directory with etcd's programs")
	only := flag.String("only", "", "run only the rows whose name has this text")
	document := flag.String("write", "", "replace the table in this Markdown file")
	flag.Parse()
	rows := slices.Concat(keyRows(), watchRows(), sessionRows(), interfaceRows(), toolRows())
	rows = slices.DeleteFunc(rows, func(it row) bool { return !strings.Contains(it.name, *only) })
	if *oracle == "" || *ferrite == "" || flag.NArg() > 0 || len(rows) == 0 || *only != "" && *document != "" {
		fmt.Fprintln(os.Stderr, "usage: wide -oracle DIR -ferrite DIR [-only PART-OF-A-ROW | -write FILE]")
		os.Exit(2)
	}
	if err := compare(rows, *oracle, *ferrite, *document); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// compare prints each row as soon as it is measured. After a failure it goes on, but writes no document.
func compare(rows []row, oracle, ferrite, document string) error {
	var table strings.Builder
	add := func(text string) {
		fmt.Print(text)
		table.WriteString(text)
	}
	add(fmt.Sprintf("etcd %s, Ferrite at commit `%s`; %s.\n\n", stated(oracle, "etcd Version"), stated(ferrite, "Git SHA"), machine()))
	add(header)
	failed := 0
	for _, it := range rows {
		etcdCost, err := measure(it, oracle)
		var ferriteCost cost
		if err == nil {
			ferriteCost, err = measure(it, ferrite)
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", it.name, err)
			failed++
			continue
		}
		add(line(it.name, etcdCost, ferriteCost))
	}
	if failed > 0 {
		return fmt.Errorf("%d rows have failed", failed)
	}
	if document == "" {
		return nil
	}
	return replaceTable(document, table.String())
}

// stated returns what the server in a directory prints after this label of its version.
func stated(dir, label string) string {
	output, err := exec.Command(filepath.Join(dir, "etcd"), "--version").Output()
	found := regexp.MustCompile(label + ": (.*)").FindSubmatch(output)
	if err != nil || found == nil {
		return "unknown"
	}
	return string(found[1])
}

// machine describes the machine in the words of the other tables.
func machine() string {
	info, err := os.ReadFile("/proc/cpuinfo")
	model := regexp.MustCompile(`model name\s*: (.*)`).FindSubmatch(info)
	if err != nil || model == nil {
		return fmt.Sprintf("%d-core machine", runtime.NumCPU())
	}
	kind := "machine"
	if bytes.Contains(info, []byte("hypervisor")) {
		kind = "virtual machine"
	}
	return fmt.Sprintf("%d-core %s with %s", runtime.NumCPU(), kind, model[1])
}

func line(name string, etcdCost, ferriteCost cost) string {
	ratio := func(a, b, limit float64) string {
		if a/b > limit {
			return fmt.Sprintf("**%.2f**", a/b)
		}
		return fmt.Sprintf("%.2f", a/b)
	}
	return fmt.Sprintf("| %s | %d ms | %s | %s | %s |\n", name, etcdCost.cpu/time.Millisecond,
		ratio(ferriteCost.cpu.Seconds(), etcdCost.cpu.Seconds(), goal),
		ratio(ferriteCost.time.Seconds(), etcdCost.time.Seconds(), 1),
		ratio(float64(ferriteCost.memory), float64(etcdCost.memory), 1))
}

func replaceTable(document, table string) error {
	const begin, end = "<!-- wide: begin -->\n", "<!-- wide: end -->"
	text, err := os.ReadFile(document)
	if err != nil {
		return err
	}
	place := regexp.MustCompile("(?s)" + begin + ".*" + end)
	if !place.Match(text) {
		return fmt.Errorf("%s lacks the line %s", document, strings.TrimSpace(begin))
	}
	return os.WriteFile(document, place.ReplaceAllLiteral(text, []byte(begin+table+end)), 0o644)
}
