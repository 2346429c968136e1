//go:build !unix

package chaos

import "os"

// resume resumes nothing: no process can be held here.
var resume = os.Kill

var harms = []harm{
	{true, "killed", "is killed", os.Kill},
	{false, "cut off", "is cut off from the others, clients still reach it", nil},
	{false, "killed", "is killed", os.Kill},
	{true, "cut off", "is cut off from the others, clients still reach it", nil},
}
