//go:build integration

package databases

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// callerVariable makes the test binary run as a caller of the spending drill. It lists the nodes' URLs.
const callerVariable = "QUIPU_TEST_CALLER"

const unlimited = 1e12

// spendingTiers is the plan of every customer, in the order in which it pays.
var spendingTiers = []struct {
	name, step string
	limit      int64
}{{"allowance", "month", 300}, {"promotion", "total", 150}, {"credits", "total", 350}}

// spendingJob is one call of an application, which it must admit and bill.
type spendingJob struct {
	ID, Customer string
	Amount       int64
	// With a TTL, the job reserves Estimate and then settles. Otherwise it consumes.
	TTLMs, Estimate int64
	Batched         bool
	// Separate sends the events in a request of their own.
	Separate bool
	// Crash makes the caller kill itself once the quotas have counted the amount.
	Crash bool
	// With an Action, the caller sends only that request, with the given Body.
	Action string
	Body   object
}

func (job spendingJob) crashIfAsked() {
	if job.Crash {
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
}

// spendingAnswer is a consumption, a reservation or an error.
type spendingAnswer struct {
	Type                string
	Status              int
	Retryable, Replayed bool
	Quotas              []spendingQuota
}

type spendingQuota struct {
	Name                             string
	ResetAt                          time.Time
	ResetInMs, Amount, Settled, Used int64
}

func (a *spendingAnswer) is(code string) bool { return strings.HasSuffix(a.Type, code) }

type object = map[string]any

// spendingAPI holds the URLs of a cluster's nodes.
type spendingAPI []string

// runCaller reads jobs from standard input, and writes an answer for each to standard output.
func runCaller(api spendingAPI) {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var job spendingJob
		if in.Decode(&job) != nil {
			return
		}
		answer, err := api.run(job)
		if err == nil {
			err = out.Encode(answer)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
}

// run returns the answer to the job's consume or settlement, or the denial of its reservation.
func (api spendingAPI) run(job spendingJob) (answer spendingAnswer, err error) {
	if job.Action != "" {
		answer, err = api.write(job, job.Action, job.Body)
		job.crashIfAsked()
		return answer, err
	}
	var quotas []object
	for i, tier := range spendingTiers {
		quotas = append(quotas,
			object{"name": job.Customer + "/" + tier.name, "step": tier.step, "limit": tier.limit, "tier": i + 1})
	}
	calls := job.Customer + "/calls"
	quotas = append(quotas,
		object{"name": job.Customer + "/year", "step": "year", "limit": 400, "tier": 1},
		object{"name": "organization", "step": "total", "limit": unlimited},
		object{"name": calls, "step": "total", "limit": unlimited, "amount": 1})
	events := []object{
		{"id": job.ID, "name": "tokens", "subject": job.Customer, "value": job.Amount},
		{"id": job.ID, "name": "calls", "subject": job.Customer},
	}

	action, body := "consume", object{"quotas": quotas, "amount": job.Amount}
	if job.TTLMs > 0 {
		answer, err = api.write(job, "reserve", object{"quotas": quotas, "amount": job.Estimate, "ttlMs": job.TTLMs})
		if err != nil || answer.Type != "" && !answer.is("reservation-closed") {
			return answer, err
		}
		action, body["quotas"] = "settle", []object{{"name": calls, "step": "total", "amount": 1}}
	}
	if !job.Separate {
		body["events"] = events
	}
	if answer, err = api.write(job, action, body); err != nil || answer.Type != "" {
		return answer, err
	}
	job.crashIfAsked()
	if job.Separate {
		_, err = api.call(http.MethodPost, "/events", "", object{"events": events})
	}
	return answer, err
}

func (api spendingAPI) write(job spendingJob, action string, body object) (spendingAnswer, error) {
	switch {
	case job.Batched: // the second request is a retry of the first
		request := object{"id": job.ID, action: body}
		return api.call(http.MethodPost, "/quota-batch", "", object{"requests": []object{request, request}})
	case action == "consume":
		return api.call(http.MethodPost, "/consume", job.ID, body)
	case action == "reserve":
		return api.call(http.MethodPut, "/reservations/"+job.ID, "", body)
	}
	return api.call(http.MethodPost, "/reservations/"+job.ID+"/settle", "", body)
}

// call sends a request to random nodes until the answer is final.
func (api spendingAPI) call(method, path, requestID string, body object) (spendingAnswer, error) {
	for deadline := time.Now().Add(e2e.WaitTimeout); ; time.Sleep(50 * time.Millisecond) {
		answer, err := callOnce(method, api[rand.IntN(len(api))]+"/v1/tenants/default"+path, requestID, body)
		if err == nil && (answer.Retryable || answer.Status >= http.StatusInternalServerError) {
			err = fmt.Errorf("%s %s: got %+v", method, path, answer)
		}
		if err == nil || time.Now().After(deadline) {
			return answer, err
		}
	}
}

// callOnce returns the answer to a request, or to the first request of a batch.
func callOnce(method, url, requestID string, body object) (spendingAnswer, error) {
	data, err := json.Marshal(body)
	if err != nil {
		return spendingAnswer{}, err
	}
	req, err := http.NewRequest(method, url, bytes.NewReader(data))
	if err != nil {
		return spendingAnswer{}, err
	}
	if requestID != "" {
		req.Header.Set("Idempotency-Key", requestID)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return spendingAnswer{}, err
	}
	defer resp.Body.Close()
	var response struct {
		spendingAnswer
		Results []struct{ Consumption, Reservation, Error *spendingAnswer }
	}
	if err := json.NewDecoder(resp.Body).Decode(&response); err != nil || len(response.Results) == 0 {
		return response.spendingAnswer, err
	}
	first := response.Results[0]
	return *cmp.Or(first.Consumption, first.Reservation, first.Error, &response.spendingAnswer), nil
}
