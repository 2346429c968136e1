package raftstore

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// healthMonitor makes a node step aside while its disk or its network is much slower than those of the
// other nodes. Raft does not notice such a node, because it still exchanges heartbeats. See Gunawi et
// al., "Fail-Slow at Scale" (FAST 2018).
//
// A node that has stepped aside is degraded: it is not ready and gives up leadership, but still replicates,
// votes and serves the requests that reach it. The decision follows these rules:
//
//  1. Delays are relative. A node is slow only if the others form a healthy majority that is slowFactor
//     times as fast. A degraded node returns at once if that majority fails or becomes slow too.
//  2. Overload is not a fault, because it would follow the traffic to the other nodes. A delay must also be
//     slowFactor times the wait for a CPU, and round trips are ignored while the log grows quickly.
//  3. A node returns after a period of good health, which doubles with each relapse.
//
// Safety does not depend on any of this. The monitor takes no lock that is held during disk I/O.
type healthMonitor struct {
	env
	lifecycle *lifecycle
	leader    *leaderState
	disk      *diskMonitor
	prober    *prober
	problem   func() Condition // admission.problem
	logBytes  *atomic.Uint64   // total bytes written to the log
	stepDown  func()           // reconciler.stepDown

	task     background.Task
	activity activityTracker             // tracks log writes
	degraded atomic.Pointer[degradation] // nil unless the node has stepped aside

	// Owned by the task.
	dueAt        time.Time // of the next step
	diskDelays   window
	measuredAt   time.Time // of the latest sample in diskDelays
	cpuDelays    window
	lastLogBytes uint64
	hungFor      time.Duration // age of the oldest disk operation, excluding pauses of the process
	evidence     time.Duration // sum of the delays measured since the node became slow
	probation    time.Duration // period of good health that ends the current degradation
	returnAt     time.Time     // when the node may return if it stays healthy
	returnedAt   time.Time
}

// degradation describes why and since when a node has stepped aside.
type degradation struct {
	reason string
	since  time.Time
}

const (
	// probeInterval is the time between steps. An idle, healthy node uses idleProbeInterval.
	probeInterval     = 200 * time.Millisecond
	idleProbeInterval = time.Second

	// A delay is slow if it exceeds minSlowDelay, and slowFactor times the delay that it is compared with.
	minSlowDelay = 15 * time.Millisecond
	slowFactor   = 5
	// A slow node steps aside once the delays of consecutive steps add up to minEvidence, so a mild delay
	// must last longer than a severe one. Each step counts for at most maxStepEvidence, which gives the
	// other nodes time to report a slowness that all nodes share.
	minEvidence     = 150 * time.Millisecond
	maxStepEvidence = minEvidence / 3
	// busyLogBytes is the growth of the log in one step that may saturate a network.
	busyLogBytes = 512 << 10
	// diskDelayTTL is how long the delay of an idle disk is remembered. Without new writes, an old delay would
	// keep the node out of service, and block the repair of another node.
	diskDelayTTL = 30 * time.Second

	minProbation = 5 * time.Second
	maxProbation = 40 * time.Second
	// relapseWindow is the time after a return in which another degradation doubles the probation.
	relapseWindow = time.Minute
)

func (h *healthMonitor) start() {
	h.dueAt = h.cfg.Now().Add(probeInterval)
	h.task = h.cfg.Background.Start("health monitor", probeInterval, h.step)
}

// recordWrite ends the monitor's idle sleep.
func (h *healthMonitor) recordWrite() {
	if h.activity.record() {
		h.task.Wake()
	}
}

func (h *healthMonitor) step() time.Duration {
	if h.lifecycle.err() != nil {
		return background.Never
	}
	runtime.Gosched() // a timer's goroutine skips the run queue, so wait in that queue once
	now := h.cfg.Now()
	h.cpuDelays.add(max(now.Sub(h.dueAt), 0))

	disk := h.disk.sample()
	h.hungFor = min(disk.oldest, h.hungFor+idleProbeInterval)
	if h.hungFor >= h.cfg.HangTimeout {
		h.lifecycle.abandon(fmt.Errorf("the disk has not responded for %v", h.cfg.HangTimeout))
		return background.Never
	}
	if disk.measured {
		h.diskDelays.add(disk.delay)
		h.measuredAt = now
	} else if now.Sub(h.measuredAt) > diskDelayTTL {
		h.diskDelays = window{}
	}
	suspect := disk.measured
	if h.cfg.Transport != nil {
		suspect = h.checkCluster(now, disk) || suspect
	}
	delay := probeInterval
	if !suspect && h.activity.trySleep() {
		delay = idleProbeInterval
	}
	h.dueAt = h.cfg.Now().Add(delay)
	return delay
}

// checkCluster compares this node with its peers, and reports whether it must keep doing so frequently.
func (h *healthMonitor) checkCluster(now time.Time, disk diskSample) (suspect bool) {
	logBytes := h.logBytes.Load()
	slowLink := h.prober.sample(now, logBytes-h.lastLogBytes > busyLogBytes)
	h.lastLogBytes = logBytes

	condition := h.problem()
	if condition == Starting {
		h.diskDelays = window{} // catching up takes large writes, and the node is not ready anyway
	} else {
		h.decide(now, disk)
	}
	if condition == Healthy && h.degraded.Load() != nil {
		condition = Degraded
	}
	if condition != Healthy && condition != Starting && h.leader.isSelf.Load() {
		h.stepDown()
	}
	h.prober.ping(now, condition, h.diskDelays.median())
	return slowLink || condition != Healthy
}

// decide starts or ends a degradation.
func (h *healthMonitor) decide(now time.Time, disk diskSample) {
	own, latest, cause := h.diskDelays.median(), disk.delay, "disk"
	if network := h.prober.networkDelay(); network > own {
		own, latest, cause = network, network, "network"
	}
	others, repliedAt := h.prober.othersDelay()
	slow := own > max(minSlowDelay, slowFactor*others, slowFactor*h.cpuDelays.median())
	if slow {
		h.evidence += min(own, latest, maxStepEvidence)
	} else {
		h.evidence = 0
	}

	if h.degraded.Load() == nil {
		if h.evidence < minEvidence {
			return
		}
		const precision = 100 * time.Microsecond
		h.stepAside(now, fmt.Sprintf("its %s has a delay of %v, but a majority of the other nodes needs only %v",
			cause, own.Round(precision), others.Round(precision)))
	}
	switch {
	case others > minSlowDelay && own < 2*others:
		h.rejoin(now, "the other nodes do not form a faster majority")
	case slow && now.Sub(repliedAt) < 2*probeInterval: // a node that is cut off needs no probation
		h.returnAt = now.Add(h.probation)
	case !slow && now.After(h.returnAt):
		h.rejoin(now, "its delays are normal")
	}
}

func (h *healthMonitor) stepAside(now time.Time, reason string) {
	if now.Sub(h.returnedAt) < relapseWindow {
		h.probation = min(2*h.probation, maxProbation)
	} else {
		h.probation = minProbation
	}
	h.returnAt = now
	h.degraded.Store(&degradation{reason, now})
	h.logger.Warn("node is degraded", "reason", reason)
}

func (h *healthMonitor) rejoin(now time.Time, reason string) {
	since := h.degraded.Swap(nil).since
	h.returnedAt = now
	h.logger.Info("node has recovered", "reason", reason, "duration", now.Sub(since))
}
