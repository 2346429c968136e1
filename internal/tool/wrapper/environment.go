//go:build linux

package wrapper

import (
	"archive/zip"
	"embed"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

//go:embed python/*.py
var pythonModules embed.FS

// Environment returns this process's environment, with the variables that make a service count in dir. Even with an
// error, the result is usable, but lacks the protections of python/quipu_guard.py.
func Environment(dir string) ([]string, error) {
	env := append(os.Environ(), "PROMETHEUS_MULTIPROC_DIR="+dir)
	path, err := publishPythonGuard()
	if err != nil {
		return env, fmt.Errorf("guard the Prometheus client for Python: %w", err)
	}
	if others := os.Getenv("PYTHONPATH"); others != "" {
		path += ":" + others
	}
	return append(env, "PYTHONPATH="+path), nil
}

// publishPythonGuard returns the path of a ZIP archive from which Python imports sitecustomize.py at its start. The
// archive is in this process's memory, so it needs no working directory, and leaves nothing behind.
func publishPythonGuard() (string, error) {
	fd, err := unix.MemfdCreate("quipu-python", unix.MFD_CLOEXEC) // stays open until the process exits
	if err != nil {
		return "", err
	}
	pid, err := os.Readlink("/proc/self")
	if err != nil {
		return "", err
	}
	path := fmt.Sprintf("/proc/%s/fd/%d", pid, fd)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()
	archive := zip.NewWriter(f)
	modules, _ := fs.ReadDir(pythonModules, "python") // embedded files can always be read
	for _, module := range modules {
		source, _ := pythonModules.ReadFile("python/" + module.Name())
		member, err := archive.CreateHeader(&zip.FileHeader{Name: module.Name()}) // Python may lack zlib
		if err != nil {
			return "", err
		}
		if _, err := member.Write(source); err != nil {
			return "", err
		}
	}
	return path, archive.Close()
}
