package ledger

import "slices"

// undoLog holds the state that the running all-or-nothing group has replaced. Each list is ordered from oldest to
// newest. The lists describe independent parts of the state, so their relative order does not matter. They are
// reused, so a group does not allocate.
type undoLog struct {
	enabled bool // a group is running

	names   []nameUndo
	tenants []tenantUndo
	items   []itemUndo
	ids     []uint32 // positions in changeSet.ids

	// The values at the start of the group.
	userNames                      nameCounts
	firstLiveKeyspace, lastDropAll uint64
	droppedKeyspaces, droppedSets  int // lengths of the change set's lists
}

type nameUndo struct {
	index  uint32
	before nameState
}

type tenantUndo struct {
	tenant *tenant
	before tenantState
}

type itemUndo struct {
	index   uint32 // in changeSet.items
	changed bool
	value   []byte
}

// beginGroup starts to record changes for rollBack.
func (c *cache) beginGroup() {
	u, m := &c.undo, c.meta
	u.enabled = true
	u.userNames, u.firstLiveKeyspace, u.lastDropAll = m.userNames, m.firstLiveKeyspace, m.lastDropAll
	u.droppedKeyspaces, u.droppedSets = len(c.current.droppedKeyspaces), len(c.current.droppedSets)
}

// endGroup stops recording changes, and discards the record.
func (c *cache) endGroup() {
	u := &c.undo
	clear(u.tenants) // release the pointers
	clear(u.items)
	*u = undoLog{names: u.names[:0], tenants: u.tenants[:0], items: u.items[:0], ids: u.ids[:0]}
}

// rollBack undoes the changes since beginGroup.
func (c *cache) rollBack() {
	u, m, changes := &c.undo, c.meta, c.current
	for _, x := range slices.Backward(u.names) {
		e := c.names.entry(x.index)
		c.setExpiry(x.index, x.before.expireAt)
		c.names.setState(e, x.before)
	}
	for _, x := range slices.Backward(u.tenants) {
		x.tenant.tenantState = x.before
	}
	for _, x := range slices.Backward(u.items) {
		e := &changes.items.entries[x.index]
		e.changed, e.value = x.changed, x.value
	}
	for _, pos := range u.ids {
		changes.bytes -= int64(kvBytes(changes.ids.at(pos)) + idSlotBytes)
		changes.ids.undoAdd(pos)
	}
	m.userNames, m.firstLiveKeyspace, m.lastDropAll = u.userNames, u.firstLiveKeyspace, u.lastDropAll
	changes.droppedKeyspaces = changes.droppedKeyspaces[:u.droppedKeyspaces]
	changes.droppedSets = changes.droppedSets[:u.droppedSets]
}
