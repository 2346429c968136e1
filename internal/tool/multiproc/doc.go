// Package multiproc exports the counters and histograms of services in other languages, for quipu run. It needs Linux.
//
// In its multiprocess mode, Prometheus's Python client keeps the values of each process in files (entry.go), and so
// does quipu-client/persist for Node.js. Those files survive a crash. But they have no identity, no lock and no record
// of what was exported, and services delete them at will. An [Exporter] adds all that in a workspace:
//
//	live/                PROMETHEUS_MULTIPROC_DIR. The processes count here, and anyone may delete their files.
//	state/               is locked by the one Exporter that uses the workspace
//	state/N_KIND_PID     a hard link to each file of live/, which keeps the counts of a deleted file (link.go)
//	state/progress       how far each file was read, and the sum of each series (progress.go)
//	state/N.positions    how far file N was read, once its process has ended
//
// A wrapper's workspace is a subdirectory of the user's directory, with a name that depends on the service. Several
// wrappers can thus share a directory. A sidecar's workspace is that directory itself.
//
// Each round adds the growth of the files to the sums (poll.go), and exports the sums with package stream. There is one
// stream per series, however many workers come and go. These invariants make each increment count once:
//
//  1. Positions and sums are saved together, before any higher sum is sent.
//  2. A file is read only if it has a link or no name at all, so a later run never takes it for a new one.
//  3. A link is deleted only after its file's last read is saved, and when nothing can write to that file again.
//  4. If the positions of a file are missing, damaged or a copy, its current values become a baseline. That can lose
//     the counts that were not exported yet, but never counts any twice.
package multiproc
