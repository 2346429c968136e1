package background

import "sync/atomic"

// Activity lets a periodic task sleep while there is no activity, without missing a wake-up. It
// is safe for concurrent use.
type Activity struct{ state atomic.Int32 }

const (
	activityNone     = iota // no activity since the last TrySleep
	activityRecent          // activity since the last TrySleep
	activitySleeping        // the task is sleeping, and the next activity must wake it
)

// Record notes activity and reports whether the caller must wake the task. Under load it costs one
// atomic read.
func (a *Activity) Record() (wake bool) {
	return a.state.Load() != activityRecent && a.state.Swap(activityRecent) == activitySleeping
}

// TrySleep reports whether the task may sleep, which requires that there was no activity since the
// previous call.
func (a *Activity) TrySleep() bool {
	if a.state.CompareAndSwap(activityRecent, activityNone) {
		return false
	}
	return a.state.CompareAndSwap(activityNone, activitySleeping) || a.state.Load() == activitySleeping
}
