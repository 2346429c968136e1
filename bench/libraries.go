package main

// The scenario in this file measures what a program pays for a call, in its own process and in the server. Each library
// is compared with its language's Redis client and the script for adds.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// A libraryLoad adds to one counter, from some callers that share a client.
type libraryLoad struct {
	server  string // "quipu" or "redis"
	target  h.Target
	tenant  *h.Tenant
	callers int
}

// A library runs a load.
type library func(libraryLoad) libraryResult

type libraryResult struct {
	h.Result
	cpuSeconds float64 // of the library's process, or 0 if that is this one
	warmUpOps  int64   // came first, and are part of neither Result nor cpuSeconds
}

func libraries(b *h.Build) {
	python, node := sync.OnceValue(installPython), sync.OnceValue(installTypeScript)
	for _, l := range []struct {
		name string
		run  library
	}{
		{"go", goLibrary},
		{"python-threads", externalLibrary(python, "python3", "-B", "bench/testdata/adds.py", "threads")},
		{"python-tasks", externalLibrary(python, "python3", "-B", "bench/testdata/adds.py", "tasks")},
		{"typescript", externalLibrary(node, "node", "bench/testdata/adds.js")},
	} {
		for _, n := range []int{1, callers} {
			name := fmt.Sprintf("library=%s/callers=%d/server=", l.name, n)
			b.Case(name+"quipu", func() h.Metrics {
				c := b.Start(h.Options{})
				defer c.Stop()
				load := libraryLoad{"quipu", c.Target, h.NewTenant("default", h.Adds, 1), n}
				defer load.tenant.Verify(c.Target)
				return l.run.measure(c, load)
			})
			b.Reference(name+"redis", func() h.Metrics {
				target, server := startRedis(false)
				defer server.Kill()
				load := libraryLoad{"redis", target, h.NewTenant("0", h.Adds, 1), n}
				defer load.tenant.VerifyCounters(target)
				return l.run.measure(server, load)
			})
		}
	}
}

func (run library) measure(server interface{ CPUSeconds() float64 }, load libraryLoad) h.Metrics {
	var result libraryResult
	metrics := h.Measure(server, func() h.Result {
		result = run(load)
		return result.Result
	})
	// The server's CPU time includes the warm-up.
	metrics["cpu-us/op"] *= float64(result.Ops) / float64(result.Ops+result.warmUpOps)
	if result.cpuSeconds > 0 {
		metrics["client-us/op"] = result.cpuSeconds * 1e6 / float64(result.Ops)
	}
	return metrics
}

func libraryDuration() time.Duration { return h.Duration(3 * time.Second) }

func goLibrary(load libraryLoad) libraryResult {
	w := h.Writes{Target: load.target, Tenant: load.tenant, ID: h.UUIDv7}
	var connect func(int) h.Client
	if load.server == "quipu" {
		api := load.target.GoClient(load.tenant.Name)
		connect = func(int) h.Client { return libraryCaller(api, w) }
	} else {
		ctx, conn := context.Background(), load.target.Redis("")
		defer conn.Close()
		script := h.Must(conn.ScriptLoad(ctx, redisScripts[h.Adds]).Result())
		connect = func(int) h.Client {
			return w.Client(func() {}, func(names []int) (applied, rejected int, err error) {
				h.Check(conn.EvalSha(ctx, script, []string{w.ID(), load.tenant.Key(names[0])}).Err())
				return 1, 0, nil
			})
		}
	}
	return libraryResult{Result: h.Load{Clients: load.callers, Connect: connect}.For(libraryDuration())}
}

// externalLibrary runs a program from testdata. install returns the environment variable that locates its packages.
func externalLibrary(install func() string, command ...string) library {
	return func(load libraryLoad) libraryResult {
		address := load.target.HTTP
		if load.server == "redis" {
			address = load.target.RESP
		}
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Args = append(cmd.Args, load.server, h.Port(address), strconv.Itoa(load.callers),
			fmt.Sprint(libraryDuration().Seconds()), load.tenant.Key(0), redisScripts[h.Adds])
		cmd.Env = append(os.Environ(), install())
		var result libraryResult
		var seconds float64
		h.Must(fmt.Sscan(h.Output(cmd), &result.Ops, &seconds, &result.cpuSeconds, &result.warmUpOps))
		result.Elapsed = time.Duration(seconds * float64(time.Second))
		calls := int(result.Ops + result.warmUpOps)
		load.tenant.Record(make([]int, calls), calls, 0)
		return result
	}
}

func installPython() string {
	return pipInstall("./clients/python[async,redis]", "clients/python/requirements-dev.txt")
}

// pipInstall installs a package with the versions that a file pins, and returns the variable that locates it.
func pipInstall(name, pins string) string {
	dir := h.TempDir()
	h.Run("python3", "-m", "venv", dir)
	h.Run(filepath.Join(dir, "bin", "pip"), "install", "--target", filepath.Join(dir, "packages"),
		"--constraint", pins, name)
	return "PYTHONPATH=" + filepath.Join(dir, "packages")
}

func installTypeScript() string {
	dir := filepath.Join(h.TempDir(), "quipu-client")
	h.Run("cp", "-R", "clients/typescript", dir)
	h.Run("npm", "ci", "--prefix", dir) // also builds the library
	return "NODE_PATH=" + filepath.Dir(dir) + ":" + filepath.Join(dir, "node_modules")
}
