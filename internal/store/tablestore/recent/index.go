package recent

// index finds places by 32 bits of a hash. It is an open-addressing table with linear probing, in
// parts that grow one by one: growing it whole would hold up all who wait for a lock.
type index [parts]part

type part struct {
	slots []slot // a power of two, at most 3/4 full
	full  int
}

type slot struct {
	tag   uint32 // the bits
	place uint32 // from 1 on; 0 is free
}

const (
	parts      = 64
	firstSlots = 8
)

func (x *index) part(tag uint32) *part { return &x[tag%parts] }

func (x *index) put(tag, place uint32) { x.part(tag).put(tag, place) }

// find returns the first place with that tag, 0 if there is none, and the slot that tells it.
func (x *index) find(tag uint32) (at, place uint32) {
	p := x.part(tag)
	if p.full == 0 {
		return 0, 0
	}
	return p.from(tag, p.home(tag))
}

// next returns the next one behind that slot.
func (x *index) next(tag, at uint32) (uint32, uint32) {
	p := x.part(tag)
	return p.from(tag, (at+1)&p.mask())
}

func (p *part) from(tag, at uint32) (uint32, uint32) {
	for p.slots[at].place > 0 && p.slots[at].tag != tag {
		at = (at + 1) & p.mask()
	}
	return at, p.slots[at].place
}

// home is the slot where the search for a tag begins. Others follow it, up to a free one.
func (p *part) home(tag uint32) uint32 { return tag / parts & p.mask() }

func (p *part) mask() uint32 { return uint32(len(p.slots) - 1) }

func (p *part) put(tag, place uint32) {
	if 4*(p.full+1) > 3*len(p.slots) {
		old := p.slots
		p.slots, p.full = make([]slot, max(firstSlots, 2*len(old))), 0
		for _, s := range old {
			if s.place > 0 {
				p.put(s.tag, s.place)
			}
		}
	}
	at := p.home(tag)
	for p.slots[at].place > 0 {
		at = (at + 1) & p.mask()
	}
	p.slots[at] = slot{tag, place}
	p.full++
}

// remove frees the slot of a place, and moves those behind it that would not be found any more
// (Knuth, The Art of Computer Programming 3, 6.4, algorithm R).
func (x *index) remove(tag, place uint32) {
	p := x.part(tag)
	free := p.home(tag)
	for p.slots[free].place != place {
		free = (free + 1) & p.mask()
	}
	for at := (free + 1) & p.mask(); p.slots[at].place > 0; at = (at + 1) & p.mask() {
		if way := at - p.home(p.slots[at].tag); way&p.mask() >= (at-free)&p.mask() {
			p.slots[free], free = p.slots[at], at
		}
	}
	p.slots[free] = slot{}
	p.full--
}
