//go:build linux

package wrapper

import (
	"archive/zip"
	_ "embed"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

//go:embed sitecustomize.py
var pythonGuard []byte

// Environment returns this process's environment, with the variables that make a service count in dir. Even with an
// error, the result is usable, but a Python service would then crash if dir became full.
func Environment(dir string) ([]string, error) {
	env := append(os.Environ(), "PROMETHEUS_MULTIPROC_DIR="+dir)
	path, err := publishPythonGuard()
	if err != nil {
		return env, fmt.Errorf("protect Python from a full directory: %w", err)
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
	module, err := archive.CreateHeader(&zip.FileHeader{Name: "sitecustomize.py"})
	if err != nil {
		return "", err
	}
	if _, err := module.Write(pythonGuard); err != nil {
		return "", err
	}
	return path, archive.Close()
}
