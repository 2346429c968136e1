package quota

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// This file encodes the input and the reply of a call. Nodes of different releases exchange them, and replies are stored with
// request IDs. To change their layout or their meaning, add an action or a version.

// encodingVersion is the first value of every input and reply.
const encodingVersion = 1

// input is the input of a call. It omits Request.ID, which the store handles.
type input struct {
	Request
	timeZone string // for a tenant that has none
}

func (in *input) encode() string {
	e := encoder{make([]byte, 0, 128)}
	e.int(encodingVersion)
	e.int(int64(in.Action))
	e.text(in.timeZone)
	e.text(in.ReservationID)
	e.int(in.TimeoutMs)
	if e.flag(in.DefaultAmount != nil) {
		e.decimal(*in.DefaultAmount)
	}
	if e.flag(in.IfUsed != nil) {
		e.decimal(*in.IfUsed)
	}
	e.int(int64(len(in.Quotas)))
	for _, q := range in.Quotas {
		e.text(q.Name)
		e.int(int64(q.Step))
		e.decimal(q.Limit)
		e.time(q.StartDate)
		e.decimal(q.Amount)
	}
	return string(e.data)
}

// decodeInput is the reverse of encode. The strings alias data.
func decodeInput(data string) (in input, ok bool) {
	d := decoder{data: data}
	d.intIn(encodingVersion, encodingVersion)
	in.Action = Action(d.intIn(int(Consume), int(Delete)))
	in.timeZone = d.text()
	in.ReservationID = d.text()
	in.TimeoutMs = d.int()
	if d.flag() {
		in.DefaultAmount = new(d.decimal())
	}
	if d.flag() {
		in.IfUsed = new(d.decimal())
	}
	for range d.intIn(0, limit.QuotasPerRequest) {
		in.Quotas = append(in.Quotas, Quota{
			Name: d.text(), Step: metering.Step(d.intIn(int(metering.Minute), int(metering.Total))),
			Limit: d.decimal(), StartDate: d.time(), Amount: d.decimal(),
		})
	}
	return in, d.done()
}

// appendReply appends the encoding of r, without r.Replayed. To keep stored replies small, it also omits the names and steps
// of r.Quotas, which are those of the request.
func appendReply(dst []byte, r *Result) []byte {
	e := encoder{dst}
	e.int(encodingVersion)
	e.int(int64(len(r.Quotas)))
	for i := range r.Quotas {
		e.unnamedStatus(&r.Quotas[i])
	}
	e.flag(r.Deleted)
	if e.flag(r.Reservation != nil) {
		e.reservation(r.Reservation)
	}
	if e.flag(r.Err != nil) {
		e.failure(r.Err)
	}
	return e.data
}

// decodeReply is the reverse of appendReply, for a request with the given quotas.
func decodeReply(data string, quotas []Quota) (r Result, ok bool) {
	d := decoder{data: data}
	d.intIn(encodingVersion, encodingVersion)
	for _, q := range quotas[:d.intIn(0, len(quotas))] {
		r.Quotas = append(r.Quotas, d.unnamedStatus(q.Name, q.Step.String()))
	}
	r.Deleted = d.flag()
	if d.flag() {
		r.Reservation = d.reservation()
	}
	if d.flag() {
		r.Err = d.failure()
	}
	return r, d.done()
}

// encoder appends values to data. Each method is followed by its reverse.
type encoder struct{ data []byte }

// decoder consumes values from data. Its results are meaningful only if done then returns true.
type decoder struct {
	data      string
	malformed bool
}

func (d *decoder) fail() { d.data, d.malformed = "", true }

func (d *decoder) done() bool { return !d.malformed && d.data == "" }

func (e *encoder) int(v int64) { e.data = binary.AppendVarint(e.data, v) }

func (d *decoder) int() int64 {
	v, n := binary.Varint([]byte(d.data[:min(len(d.data), binary.MaxVarintLen64)]))
	if n <= 0 {
		d.fail()
		return 0
	}
	d.data = d.data[n:]
	return v
}

// intIn is like int, but fails and returns least if the value is out of range.
func (d *decoder) intIn(least, most int) int {
	v := d.int()
	if v < int64(least) || v > int64(most) {
		d.fail()
		return least
	}
	return int(v)
}

// flag encodes v, and returns it.
func (e *encoder) flag(v bool) bool {
	if v {
		e.int(1)
	} else {
		e.int(0)
	}
	return v
}

func (d *decoder) flag() bool { return d.intIn(0, 1) == 1 }

func (e *encoder) text(s string) {
	e.int(int64(len(s)))
	e.data = append(e.data, s...)
}

func (d *decoder) text() string {
	length := d.int()
	if length < 0 || length > int64(len(d.data)) {
		d.fail()
		return ""
	}
	s := d.data[:length]
	d.data = d.data[length:]
	return s
}

func (e *encoder) decimal(v quipu.Decimal) {
	e.int(v.Floor())
	e.int(int64(v.Fraction()))
}

func (d *decoder) decimal() quipu.Decimal {
	floor, fraction := d.int(), uint64(d.int())
	if fraction >= quipu.FractionScale {
		d.fail()
		return quipu.Decimal{}
	}
	return quipu.NewDecimal(floor, fraction)
}

// time encodes whole seconds and the offset from UTC, so that decoding needs no time zone database.
func (e *encoder) time(t time.Time) {
	_, offset := t.Zone()
	e.int(t.Unix())
	e.int(int64(offset))
}

func (d *decoder) time() time.Time {
	t := time.Unix(d.int(), 0)
	if offset := d.int(); offset != 0 {
		return t.In(time.FixedZone("", int(offset)))
	}
	return t.UTC()
}

func (e *encoder) unnamedStatus(s *Status) {
	e.time(s.Period)
	e.time(s.ResetAt)
	e.int(s.ResetInMs)
	e.decimal(s.Limit)
	e.decimal(s.Used)
	e.decimal(s.Reserved)
	e.decimal(s.Remaining)
}

func (d *decoder) unnamedStatus(name, step string) Status {
	return Status{
		Name: name, Step: step, Period: d.time(), ResetAt: d.time(), ResetInMs: d.int(),
		Limit: d.decimal(), Used: d.decimal(), Reserved: d.decimal(), Remaining: d.decimal(),
	}
}

func (e *encoder) status(s *Status) {
	e.text(s.Name)
	e.text(s.Step)
	e.unnamedStatus(s)
}

func (d *decoder) status() Status { return d.unnamedStatus(d.text(), d.text()) }

func (e *encoder) reservation(r *Reservation) {
	e.text(r.ID)
	e.text(string(r.State))
	e.decimal(r.Amount)
	e.decimal(r.Settled)
	e.time(r.ExpiresAt)
	e.time(r.SettleBy)
	e.flag(r.Replayed)
	e.int(int64(len(r.Quotas)))
	for _, q := range r.Quotas {
		e.status(&q.QuotaStatus)
		e.decimal(q.Amount)
		e.decimal(q.Settled)
	}
}

func (d *decoder) reservation() *Reservation {
	r := &Reservation{
		ID: d.text(), State: quipu.ReservationState(d.text()), Amount: d.decimal(), Settled: d.decimal(),
		ExpiresAt: d.time(), SettleBy: d.time(), Replayed: d.flag(),
	}
	for range d.intIn(1, limit.QuotasPerRequest) {
		r.Quotas = append(r.Quotas, quipu.ReservedQuota{QuotaStatus: d.status(), Amount: d.decimal(), Settled: d.decimal()})
	}
	return r
}

func (e *encoder) failure(err error) {
	if denial, ok := errors.AsType[*Denial](err); e.flag(ok) {
		e.status(&denial.Status)
		e.decimal(denial.Amount)
		return
	}
	coded := store.AsError(err)
	e.int(int64(coded.Code))
	e.text(coded.Field)
	e.text(err.Error())
}

func (d *decoder) failure() error {
	if d.flag() {
		return &Denial{Status: d.status(), Amount: d.decimal()}
	}
	return &quipu.Error{Code: quipu.Code(d.int()), Field: d.text(), Message: d.text()}
}
