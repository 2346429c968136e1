package tablestore

import (
	"time"

	"github.com/cenkalti/backoff/v7"
)

// doubling returns delays that double from first up to ceiling.
func doubling(first, ceiling time.Duration) backoff.ExponentialBackOff {
	return backoff.ExponentialBackOff{InitialInterval: first, Multiplier: 2, MaxInterval: ceiling}
}

// failureDelays holds the times that grow each time an owner fails to run its shard.
type failureDelays struct {
	acquire backoff.ExponentialBackOff // until it tries again
	offer   backoff.ExponentialBackOff // until it accepts a handover again
	// A takeover that has much to replay may need longer than the first timeout.
	takeover        backoff.ExponentialBackOff
	takeoverTimeout time.Duration
}

func newFailureDelays(deadline time.Duration) failureDelays {
	return failureDelays{
		acquire:         doubling(minAcquireBackoff, maxAcquireBackoff),
		offer:           doubling(minOfferBackoff, maxOfferBackoff),
		takeover:        doubling(2*deadline, 16*deadline),
		takeoverTimeout: deadline,
	}
}
