package bigtable

import "google.golang.org/grpc"

// WithDialOptions returns c with additional options for its connections to the emulator.
func (c Config) WithDialOptions(options ...grpc.DialOption) Config {
	c.dialOptions = options
	return c
}
