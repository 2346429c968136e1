package otlp

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
)

// TestModel runs senders through an unreliable network and store. Every point arrives at least once within the
// retention, and may arrive again at any later time, so the totals must be exactly those that the senders recorded.
func TestModel(t *testing.T) {
	seeds := 50
	if testing.Short() {
		seeds = 12
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &model{fixture: newFixture(t, defaults), rand: rand.New(rand.NewPCG(uint64(seed), 0)), want: make(map[string]int64)}
			m.intercept = m.injectFault
			for i := range m.senders {
				m.senders[i] = sender{id: i, start: m.now(), delta: i%2 == 0, histogram: i%4 < 2}
			}
			for range 40 {
				m.round()
			}
		})
	}
}

type model struct {
	*fixture
	rand          *rand.Rand
	senders       [8]sender
	pending, sent []testPoint      // points that have not been acknowledged, and those that have
	want          map[string]int64 // by series without the label i, in hundredths
	nested        bool             // a commit is being delayed
}

// sender is a process with one instrument.
type sender struct {
	id               int
	start            time.Time
	delta, histogram bool
	hundredths       int64
	buckets          [2]uint64
}

func (m *model) record(s *sender) {
	if !s.histogram {
		n := m.rand.Int64N(300)
		s.hundredths += n
		m.want["m_total"] += n
		return
	}
	n, bucket := m.rand.Int64N(400)-200, 1
	if n <= 0 {
		bucket = 0
		m.want["m_bucket0"] += 100
	}
	s.hundredths += n
	s.buckets[bucket]++
	m.want["m_sum"] += n
	m.want["m_count"] += 100
	m.want["m_bucket+Inf"] += 100
}

// collect queues the sender's next point.
func (m *model) collect(s *sender) {
	m.advance(time.Millisecond)
	p := testPoint{
		resource: attrs{"service.instance.id": s.id}, attrs: attrs{"i": s.id % 3}, delta: s.delta,
		start: s.start, time: m.now(), value: float64(s.hundredths) / 100,
	}
	if s.histogram {
		p.bounds, p.buckets = []float64{0}, slices.Clone(s.buckets[:])
	}
	m.pending = append(m.pending, p)
	if s.delta {
		m.restart(s)
	}
}

func (m *model) restart(s *sender) { s.start, s.hundredths, s.buckets = m.now(), 0, [2]uint64{} }

// send sends a random selection of new and old points, which may have repetitions.
func (m *model) send() {
	var points []testPoint
	for range 1 + m.rand.IntN(8) {
		if len(m.pending) > 0 {
			points = append(points, m.pending[m.rand.IntN(len(m.pending))])
		}
		if len(m.sent) > 0 && m.rand.IntN(2) == 0 {
			points = append(points, m.sent[m.rand.IntN(len(m.sent))])
		}
	}
	if _, err := m.try(points...); err != nil {
		return
	}
	m.pending = slices.DeleteFunc(m.pending, func(p testPoint) bool {
		acknowledged := slices.ContainsFunc(points, func(q testPoint) bool { return q.time == p.time })
		if acknowledged {
			m.sent = append(m.sent, p)
		}
		return acknowledged
	})
}

// settle exports everything that the senders have recorded.
func (m *model) settle() {
	for i := range m.senders {
		m.collect(&m.senders[i])
	}
	for len(m.pending) > 0 {
		m.send()
	}
}

// idle lets the state of all senders be deleted. Their next points are baselines, with nothing new to lose.
func (m *model) idle() {
	m.settle()
	m.forget()
	m.settle()
}

func (m *model) injectFault(_ []quipu.Op, apply func()) quipu.Code {
	switch n := m.rand.IntN(100); {
	case n < 8:
		return quipu.CodeNotReady
	case n < 16:
		apply()
		return quipu.CodeUnknown
	case n < 40 && !m.nested: // other requests run between this request's read and its commit
		m.nested = true
		m.switchNode()
		if n == 16 {
			m.idle()
		} else {
			m.send()
		}
		m.nested = false
	}
	apply()
	return quipu.CodeOK
}

// switchNode sends further requests to another node, which has its own settings and does its own cleanup.
func (m *model) switchNode() {
	m.configure(metering.OTLPConfig{
		Retention: time.Duration(1+m.rand.IntN(2)) * time.Hour, MaxSeries: limit.PerTenant{"*": 3 + m.rand.Int64N(10)},
	})
}

func (m *model) round() {
	m.switchNode()
	for range 20 {
		m.advance(time.Duration(m.rand.Int64N(int64(30 * time.Second))))
		switch s := &m.senders[m.rand.IntN(len(m.senders))]; m.rand.IntN(10) {
		case 0:
			m.collect(s)
			m.restart(s)
		case 1, 2:
			m.send()
		default:
			m.record(s)
			m.collect(s)
		}
	}
	m.settle()
	m.compare()
	switch m.rand.IntN(15) {
	case 0, 1:
		m.advance(time.Duration(m.rand.Int64N(int64(50 * time.Hour)))) // an outage
		m.record(&m.senders[m.rand.IntN(len(m.senders))])
		m.settle()
	case 2:
		m.do(quipu.Op{Kind: quipu.KindDropTenant})
		m.sent, m.want = nil, make(map[string]int64)
		for i := range m.senders {
			m.restart(&m.senders[i])
		}
	}
}

func (m *model) compare() {
	got := make(map[string]int64)
	hundredths := func(d quipu.Decimal) int64 {
		if d.Fraction%1e16 != 0 {
			m.t.Fatalf("%v has a rounding error", d)
		}
		return d.Whole*100 + int64(d.Fraction/1e16)
	}
	for name, value := range m.list("") {
		metric, labels, _ := quipu.ParseSeriesName(name)
		if i, ok := findLabel(labels, "le"); ok {
			metric += labels[i].Value
		}
		got[metric] += hundredths(value)
	}
	var history int64
	for _, value := range m.list(metering.BucketPrefix) {
		history += hundredths(value)
	}
	want := maps.Clone(m.want)
	for _, totals := range []map[string]int64{got, want} {
		maps.DeleteFunc(totals, func(_ string, n int64) bool { return n == 0 })
	}
	if !maps.Equal(got, want) || history != 2*want["m_total"] {
		m.t.Fatalf("got totals %v and %d in hourly and daily buckets, want %v", got, history, want)
	}
	m.checkStreamCount()
}
