package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

const (
	// rowLimit is the time limit of one row on one program.
	rowLimit = 3 * time.Minute
	// settle is the time in which both programs commit what they have applied.
	settle = 700 * time.Millisecond
	// sampleInterval is the pause between two readings of the memory.
	sampleInterval = 5 * time.Millisecond
)

// cost is what the processes of one program have used for the work of a row.
type cost struct {
	time, cpu time.Duration
	// memory is the peak of RssAnon in kB.
	memory int
}

// meter adds up the CPU time and the memory of the processes that a row starts.
type meter struct {
	mutex   sync.Mutex
	running map[int]bool
	ended   time.Duration
}

// start starts a process that is measured, and that ends with this program.
func (m *meter) start(command *exec.Cmd) error {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return err
	}
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.running[command.Process.Pid] = true
	return nil
}

// wait waits for the end of a process, and keeps its CPU time.
func (m *meter) wait(command *exec.Cmd) error {
	err := command.Wait()
	m.mutex.Lock()
	defer m.mutex.Unlock()
	delete(m.running, command.Process.Pid)
	m.ended += command.ProcessState.UserTime() + command.ProcessState.SystemTime()
	return err
}

func (m *meter) cpu() time.Duration {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	sum := m.ended
	for pid := range m.running {
		// This is the ID that clock_getcpuclockid returns on Linux. /proc has only hundredths of a second.
		clock := ^pid<<3 | 2
		var used syscall.Timespec
		if _, _, errno := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&used)), 0); errno != 0 {
			panic(errno)
		}
		sum += time.Duration(used.Nano())
	}
	return sum
}

var rssAnon = regexp.MustCompile(`RssAnon:\s+(\d+)`)

func (m *meter) memory() int {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	sum := 0
	for pid := range m.running {
		// A tool that has just ended has no such line.
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if found := rssAnon.FindSubmatch(status); found != nil {
			sum += must(strconv.Atoi(string(found[1])))
		}
	}
	return sum
}

// peak returns the highest memory until ctx ends.
func (m *meter) peak(ctx context.Context) int {
	highest := m.memory()
	for ctx.Err() == nil {
		time.Sleep(sampleInterval)
		highest = max(highest, m.memory())
	}
	return highest
}

// measure runs a row on the programs in a directory. A row fails by a panic.
func measure(it row, programs string) (result cost, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), rowLimit)
	defer cancel()
	r := &run{ctx: ctx, programs: programs, meter: meter{running: map[int]bool{}}}
	defer r.close()
	defer func() {
		if failure := recover(); failure != nil {
			err = fmt.Errorf("%s: %v", programs, failure)
		}
	}()
	r.open(it.flags)
	if it.prepare != nil {
		it.prepare(r)
	}
	time.Sleep(settle)

	sampling, stop := context.WithCancel(ctx)
	defer stop()
	peak := make(chan int, 1)
	go func() { peak <- r.meter.peak(sampling) }()
	cpu, start := r.meter.cpu(), time.Now()
	it.work(r)
	result.time = time.Since(start)
	// Work that a member has put off counts too.
	time.Sleep(settle)
	result.cpu = r.meter.cpu() - cpu
	stop()
	result.memory = <-peak
	return result, nil
}
