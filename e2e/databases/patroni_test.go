//go:build integration && long

package databases

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/tablestore/postgres"
	"github.com/quipudb/quipu/internal/testutil/repo"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

const postgresGuide = "docs/operate/table-stores.md"

// patroniMember is a Patroni process with its PostgreSQL server.
type patroniMember struct {
	t              *testing.T
	name, dir      string
	addr, restAddr string
	python, config string // paths
	cmd            *exec.Cmd
}

const patroniConfig = `
scope: test
name: %[1]s
restapi: {listen: %[3]q, connect_address: %[3]q}
etcd3: {hosts: %[4]q}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    %[7]s
  initdb: [no-sync]
postgresql:
  listen: %[2]q
  connect_address: %[2]q
  data_dir: %[5]s/data
  pgpass: %[5]s/pgpass
  bin_dir: %[6]s
  use_pg_rewind: true
  parameters: {unix_socket_directories: ""}
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
`

func newPatroniMember(t *testing.T, name, etcd string) *patroniMember {
	requirements := repo.Path(t, "e2e/databases/testdata/patroni/requirements.txt")
	m := &patroniMember{
		t: t, name: name, dir: t.TempDir(), addr: e2e.FreeAddr(t), restAddr: e2e.FreeAddr(t),
		python: filepath.Join(e2e.PinnedDir(t, "patroni", requirements), "bin", "python"),
	}
	programs, err := exec.Command(repo.Path(t, "scripts/postgres.sh"), "install").Output()
	if err != nil {
		t.Fatal(err)
	}
	settings := strings.ReplaceAll(e2e.GuideBlocks(t, postgresGuide, "With Patroni")[0], "\n", "\n    ")
	binDir := strings.TrimSpace(string(programs))
	config := fmt.Sprintf(patroniConfig, name, m.addr, m.restAddr, etcd, m.dir, binDir, settings)
	m.config = filepath.Join(m.dir, "patroni.yaml")
	if err := os.WriteFile(m.config, []byte(config), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Chmod(m.dir, 0o777), os.Chmod(filepath.Dir(m.dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.kill)
	return m
}

// start runs Patroni as the user nobody, in its own PID namespace, so that kill ends all of its processes at once.
func (m *patroniMember) start() {
	m.cmd = exec.Command("unshare", "--pid", "--fork", "--kill-child", "--mount-proc",
		"setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups", "--pdeathsig", "keep",
		"--inh-caps", "+dac_override", "--ambient-caps", "+dac_override", m.python, "-m", "patroni", m.config)
	m.cmd.Dir, m.cmd.Stderr = m.dir, m.t.Output()
	m.cmd.Env = append(os.Environ(), "PATRONI_LOG_LEVEL=WARNING", "NO_PROXY=127.0.0.1", "HOME="+m.dir)
	if err := m.cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
}

func (m *patroniMember) kill() {
	if m.cmd != nil {
		m.cmd.Process.Kill()
		m.cmd.Wait()
	}
}

// hasRole asks Patroni's health check for "primary" or "synchronous".
func (m *patroniMember) hasRole(role string) bool {
	resp, err := http.Get("http://" + m.restAddr + "/" + role)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// TestPatroni counts through HAProxy and the settings of the guide, while the primary changes.
func TestPatroni(t *testing.T) {
	etcd := testserver.Start(t, "etcd", 1).Endpoints[0]
	primary, standby := newPatroniMember(t, "db1", etcd), newPatroniMember(t, "db2", etcd)
	waitForRoles := func() {
		t.Helper()
		e2e.WaitUntil(t, primary.name+" to be the primary", func() bool { return primary.hasRole("primary") })
		e2e.WaitUntil(t, standby.name+" to be synchronous", func() bool { return standby.hasRole("synchronous") })
	}
	primary.start()
	e2e.WaitUntil(t, "the first primary", func() bool { return primary.hasRole("primary") })
	standby.start()
	waitForRoles()

	addr := startPatroniProxy(t, primary, standby)
	e2e.WaitFor(t, "the role of the guide", func() error {
		conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+addr+"/postgres?target_session_attrs=read-write")
		if err != nil {
			return err
		}
		defer conn.Close(t.Context())
		for line := range strings.Lines(e2e.GuideBlocks(t, postgresGuide, "Set up PostgreSQL")[0]) {
			if _, err := conn.Exec(t.Context(), line); err != nil {
				t.Fatal(err)
			}
		}
		return nil
	})
	db := e2e.PostgresAt(postgres.Config{URL: "postgres://quipu@" + addr + "/quipu", Schema: "quipu"})
	c := db.StartCluster(t, 2, 4, "--deadline", "10s", "--postgres-timeout", "5s")
	if out, err := db.Run("check"); err != nil {
		t.Errorf("store check: %v\n%s", err, out)
	}
	load := e2e.StartRetryingLoad(t, c.Nodes)
	load.WaitForAllClients()

	t.Log("switchover")
	body := fmt.Sprintf(`{"leader": %q, "candidate": %q}`, primary.name, standby.name)
	resp, err := http.Post("http://"+primary.restAddr+"/switchover", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	primary, standby = standby, primary
	waitForRoles()
	load.WaitForAllClients()

	t.Log("kill -9")
	primary.kill()
	primary, standby = standby, primary
	e2e.WaitUntil(t, "the failover", func() bool { return primary.hasRole("primary") })
	standby.start()
	waitForRoles()
	load.WaitForAllClients()
	c.WaitAllReady()
	load.StopAndCheck(c.Nodes[0])
	t.Logf("%d adds", load.Total())
	for _, n := range c.Nodes {
		if log := n.Out.String(); strings.Contains(log, "refusing writes") {
			t.Errorf("%s has refused writes:\n%s", n.Name, log)
		}
	}
}

// startPatroniProxy runs HAProxy with the configuration of the guide, and returns its address.
func startPatroniProxy(t *testing.T, members ...*patroniMember) (addr string) {
	addr = e2e.FreeAddr(t)
	config := strings.Replace(e2e.GuideBlocks(t, postgresGuide, "With Patroni")[1], "bind :5432", "bind "+addr, 1)
	for i, m := range members {
		_, restPort, _ := strings.Cut(m.restAddr, ":")
		config = strings.Replace(config, "db"+strconv.Itoa(i+1)+":5432 port 8008", m.addr+" port "+restPort, 1)
	}
	path := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	haproxy := exec.Command("haproxy", "-db", "-f", path)
	haproxy.Stderr = t.Output()
	if err := haproxy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		haproxy.Process.Kill()
		haproxy.Wait()
	})
	return addr
}
