package respapi

import (
	"unsafe"

	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/reuse"
)

const (
	initialReadBytes = 2 << 10
	// maxPipelineReadBytes is the size beyond which a read buffer grows only to fit one command.
	maxPipelineReadBytes = 64 << 10
	// maxReadBytes is enough for the parser to accept or reject any command.
	maxReadBytes = limit.CommandBytes + limit.InlineBytes
)

// input is the read buffer of a connection, with the state of parsing it.
type input struct {
	buf    []byte
	start  int  // offset of the first unprocessed byte of buf
	filled bool // the last read filled its space
	parser resp.Parser
	args   [][]byte // of the last command parsed
}

// unsafeString returns a string that shares memory with b. This is safe for command arguments,
// because the read buffer is not modified until the burst completes.
func unsafeString(b []byte) string {
	if len(b) == 0 {
		return ""
	}
	return unsafe.String(&b[0], len(b))
}

// unprocessed returns the bytes that no burst has consumed.
func (in *input) unprocessed() []byte { return in.buf[in.start:] }

// peek parses the next command without consuming it, and returns its size in bytes. The arguments
// are valid until the next call to peek or releaseArgs.
func (in *input) peek(authenticated bool) (args [][]byte, size int, err error) {
	in.args, size, err = in.parser.Parse(in.unprocessed(), reuse.Reset(in.args), authenticated)
	return in.args, size, err
}

func (in *input) consume(n int) { in.start += n }

// unread makes the last n consumed bytes unprocessed again.
func (in *input) unread(n int) {
	in.start -= n
	in.parser = resp.Parser{}
}

// releaseArgs forgets the last command, and releases slices that a large command has grown.
func (in *input) releaseArgs() {
	in.args = reuse.Reset(in.args)
	in.parser.Trim(reuse.MaxLen)
}

// compact moves the unprocessed bytes to the front of the buffer.
func (in *input) compact() {
	if in.start > 0 {
		in.buf = in.buf[:copy(in.buf, in.unprocessed())]
		in.start = 0
	}
}

// nextSize reports whether the buffer should grow before the next read, and to what size. It
// doubles if it is full, or if the last read filled it.
func (in *input) nextSize() (size int, grow bool) {
	size = max(2*cap(in.buf), initialReadBytes)
	if size >= limit.CommandBytes {
		size = maxReadBytes
	}
	return size, len(in.buf) == cap(in.buf) || in.filled && cap(in.buf) < maxPipelineReadBytes
}

// resize moves the unprocessed bytes to a new buffer of the given size.
func (in *input) resize(size int) {
	in.buf = append(make([]byte, 0, size), in.unprocessed()...)
	in.start = 0
	in.filled = false
}

// space returns the free part of the buffer, but at most maxPipelineReadBytes. Otherwise many slow
// commands could follow a large command into the buffer, and keep its memory reserved until the
// last of them has run.
func (in *input) space() []byte {
	return in.buf[len(in.buf):min(cap(in.buf), len(in.buf)+maxPipelineReadBytes)]
}

// extend appends the first n bytes of space to the input.
func (in *input) extend(n int) {
	in.buf = in.buf[:len(in.buf)+n]
	in.filled = len(in.buf) == cap(in.buf) || n == maxPipelineReadBytes
}

// trim frees the memory that the unprocessed bytes do not need.
func (in *input) trim() {
	in.args = nil
	in.parser.Trim(0)
	if size := max(2*len(in.unprocessed()), initialReadBytes); cap(in.buf) > 2*size {
		in.resize(size)
	}
}

// footprint returns the size of the buffers in bytes.
func (in *input) footprint() int {
	return cap(in.buf) + sliceBytes(in.args) + in.parser.Footprint()
}
