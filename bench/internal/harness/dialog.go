package harness

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
)

// A Dialog is a program that answers each line of input with one line of output.
type Dialog struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	output *bufio.Reader
}

// StartDialog starts a program with one more environment variable. It is killed at the end of the scenario.
func StartDialog(variable string, args ...string) *Dialog {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), variable), os.Stderr
	d := &Dialog{cmd: cmd, input: Must(cmd.StdinPipe()), output: bufio.NewReader(Must(cmd.StdoutPipe()))}
	Check(cmd.Start())
	Cleanup(func() {
		_ = cmd.Process.Kill() // fails if the program has exited, which Ask reports
		_ = cmd.Wait()         // reports the kill
	})
	return d
}

// OwnCPUSeconds returns the CPU time of the program, without that of its children.
func (d *Dialog) OwnCPUSeconds() float64 { return cpuClock(d.cmd.Process.Pid).Seconds() }

// Stop ends the program's input, and waits for it to succeed.
func (d *Dialog) Stop() {
	Check(d.input.Close())
	if err := d.cmd.Wait(); err != nil {
		Fatalf("%s: %v", d.cmd, err)
	}
}

// Ask sends a line, and returns the answer.
func (d *Dialog) Ask(line string) string {
	Must(fmt.Fprintln(d.input, line))
	answer, err := d.output.ReadString('\n')
	if err != nil {
		Fatalf("%s did not answer %q: %v", d.cmd, line, err)
	}
	return answer
}
