package respapi

import "strings"

const outOfScopeSuffix = " are out of scope because Quipu stores only numbers and distinct items"

// outOfScopeCommands maps the lowercase names of Redis commands to the features that Quipu omits by design.
var outOfScopeCommands = func() map[string]string {
	features := make(map[string]string)
	for feature, names := range map[string]string{
		"strings": "append getrange setrange substr lcs",
		"bitmaps": "setbit getbit bitcount bitpos bitop bitfield bitfield_ro",
		"lists": "lpush lpushx rpush rpushx lpop rpop lmpop llen lrange lindex linsert lset " +
			"lrem ltrim lpos lmove rpoplpush blpop brpop blmpop blmove brpoplpush",
		"sorted sets": "zadd zincrby zrem zcard zcount zlexcount zscore zmscore zrank zrevrank " +
			"zscan zrandmember zrange zrangestore zrangebyscore zrangebylex zrevrange " +
			"zrevrangebyscore zrevrangebylex zremrangebyscore zremrangebyrank zremrangebylex " +
			"zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop zunion zunionstore zinter zinterstore zintercard zdiff zdiffstore",
		"HyperLogLogs": "pfadd pfcount pfmerge",
		"streams": "xadd xdel xtrim xlen xrange xrevrange xread xreadgroup xgroup xack " +
			"xclaim xautoclaim xpending xinfo xsetid",
		"geospatial indexes": "geoadd geodist geohash geopos geosearch geosearchstore " +
			"georadius georadius_ro georadiusbymember georadiusbymember_ro",
		"pub/sub channels": "publish spublish subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe pubsub",
	} {
		for name := range strings.FieldsSeq(names) {
			features[name] = feature
		}
	}
	return features
}()

// outOfScopeReason explains why Quipu omits the named Redis command. It returns "" unless the command is out of scope.
func outOfScopeReason(name []byte) string {
	if feature, ok := outOfScopeCommands[strings.ToLower(sanitize(name))]; ok {
		return feature + outOfScopeSuffix
	}
	return ""
}
