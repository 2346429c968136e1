package cli

import "fmt"

// completeCommand is the hidden command that the completion scripts run. COMP_LINE alone must not
// trigger completion: if it were inherited, a write would do nothing and still exit with 0.
const completeCommand = "__complete"

// completionScripts make each shell run quipu with the partial command line in COMP_LINE. The
// kongplete library then prints the candidates; see Run. File names are left to the shell.
var completionScripts = map[string]string{
	"bash": "complete -o default -C 'quipu __complete' quipu\n",
	"zsh": `(( $+functions[compdef] )) || { autoload -Uz compinit && compinit; }
autoload -Uz bashcompinit && bashcompinit
complete -o default -C 'quipu __complete' quipu
`,
	"fish": `function __quipu_complete
    set -l line (commandline -cp)
    env COMP_LINE="$line" quipu __complete
end
complete -c quipu -a '(__quipu_complete)'
complete -c quipu -f -n 'count (__quipu_complete) >/dev/null'
`,
}

type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

func (*completionCmd) Help() string {
	return `Put quipu on your PATH, and add one of these lines to your shell's startup file:

  eval "$(quipu completion bash)"    # ~/.bashrc
  eval "$(quipu completion zsh)"     # ~/.zshrc
  quipu completion fish | source     # ~/.config/fish/config.fish`
}

func (c *completionCmd) Run() error {
	_, err := fmt.Print(completionScripts[c.Shell])
	return err
}
