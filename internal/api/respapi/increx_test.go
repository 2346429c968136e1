package respapi

import (
	"strings"
	"testing"
)

// TestIncrEx checks INCREX against the Redis 8.8 documentation. TestMatchesRedis cannot cover it,
// because Redis 7.0 does not have the command.
func TestIncrEx(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		for _, row := range []struct{ name, send, want string }{
			{"default increment on a new key", "INCREX a\r\nINCREX a\r\nGET a", "*2 :1 :1 *2 :2 :1 $1 2 "},
			{"BYINT", "INCREX a BYINT 5\r\nINCREX a byint -7", "*2 :5 :5 *2 :-2 :-7 "},
			{"out of bounds does not create the key", "INCREX a BYINT 5 UBOUND 3\r\nEXISTS a", "*2 :0 :0 :0 "},
			{
				"out of bounds keeps the value and TTL",
				"SET a 1 EX 100\r\nINCREX a BYINT 5 UBOUND 3 EX 500\r\nGET a\r\nTTL a",
				"+OK *2 :1 :0 $1 1 :100 ",
			},
			{
				"out of bounds ignores PERSIST", "SET a 1 EX 100\r\nINCREX a BYINT -5 LBOUND 0 PERSIST\r\nTTL a",
				"+OK *2 :1 :0 :100 ",
			},
			{"at the bounds", "INCREX a BYINT 3 UBOUND 3\r\nINCREX a BYINT -6 LBOUND -3", "*2 :3 :3 *2 :-3 :-6 "},
			{
				"SATURATE", "INCREX a BYINT 5 UBOUND 3 SATURATE\r\nINCREX a BYINT -9 LBOUND -1 SATURATE\r\nGET a",
				"*2 :3 :3 *2 :-1 :-4 $2 -1 ",
			},
			{"SATURATE from beyond a bound", "SET a -50\r\nINCREX a BYINT -5 LBOUND 0 SATURATE", "+OK *2 :0 :50 "},
			{"SATURATE sets the TTL", "INCREX a BYINT 5 UBOUND 3 SATURATE EX 100\r\nTTL a", "*2 :3 :3 :100 "},
			{
				"positive overflow",
				"SET a 9223372036854775800\r\nINCREX a BYINT 10\r\nINCREX a BYINT 10 SATURATE",
				"+OK *2 :9223372036854775800 :0 *2 :9223372036854775807 :7 ",
			},
			{
				"negative overflow",
				"SET a -9223372036854775800\r\nINCREX a BYINT -10\r\nINCREX a BYINT -10 SATURATE",
				"+OK *2 :-9223372036854775800 :0 *2 :-9223372036854775808 :-8 ",
			},
			{"TTL is kept by default", "SET a 1 EX 100\r\nINCREX a\r\nTTL a", "+OK *2 :2 :1 :100 "},
			{"EX and PX", "INCREX a EX 100\r\nTTL a\r\nINCREX a PX 200000\r\nTTL a", "*2 :1 :1 :100 *2 :2 :1 :200 "},
			{
				"EXAT and PXAT",
				"INCREX a EXAT 4102444800\r\nEXPIRETIME a\r\nINCREX a PXAT 4102444801000\r\nEXPIRETIME a",
				"*2 :1 :1 :4102444800 *2 :2 :1 :4102444801 ",
			},
			{"expiry in the past deletes the key", "SET a 1\r\nINCREX a EXAT 1\r\nEXISTS a", "+OK *2 :2 :1 :0 "},
			{"PERSIST", "SET a 1 EX 100\r\nINCREX a PERSIST\r\nTTL a", "+OK *2 :2 :1 :-1 "},
			{"ENX keeps an existing TTL", "INCREX a EX 100 ENX\r\nINCREX a EX 500 ENX\r\nTTL a", "*2 :1 :1 *2 :2 :1 :100 "},
			{"ENX sets a missing TTL", "SET a 1\r\nINCREX a EX 500 ENX\r\nTTL a", "+OK *2 :2 :1 :500 "},
			{"options in any order", "INCREX a ENX EX 100 SATURATE UBOUND 3 LBOUND 0 BYINT 9\r\nTTL a", "*2 :3 :3 :100 "},
			{"wrong type", "SADD a x\r\nINCREX a", ":1 -WRONGTYPE Operation against a key holding the wrong kind of value "},
			{"inverted bounds", "INCREX a LBOUND 3 UBOUND 2", "-ERR LBOUND can't be greater than UBOUND "},
			{
				"non-integer arguments",
				"INCREX a BYINT x\r\nINCREX a UBOUND 1.5\r\nINCREX a EX x",
				strings.Repeat("-ERR value is not an integer or out of range ", 3),
			},
			{
				"non-positive TTL",
				"INCREX a EX 0\r\nINCREX a PX -1",
				"-ERR invalid expire time in 'increx' command -ERR invalid expire time in 'increx' command ",
			},
			{
				"conflicting expiry options", "INCREX a EX 1 PX 1\r\nINCREX a EX 1 PERSIST", "-ERR syntax error -ERR syntax error ",
			},
			{"ENX without a TTL", "INCREX a ENX\r\nINCREX a PERSIST ENX", "-ERR syntax error -ERR syntax error "},
			{
				"missing option value",
				"INCREX a BYINT\r\nINCREX a EX\r\nINCREX a LBOUND",
				"-ERR syntax error -ERR syntax error -ERR syntax error ",
			},
			{"unknown option", "INCREX a BY 1", "-ERR syntax error "},
			{"BYFLOAT", "INCREX a BYFLOAT 1.5\r\nINCREX a BYFLOAT -2.5", "*2 $3 1.5 $3 1.5 *2 $2 -1 $4 -2.5 "},
			{
				"BYFLOAT with bounds",
				"INCREX a UBOUND 1.25 BYFLOAT 1.5\r\nINCREX a UBOUND 1.25 BYFLOAT 1.5 SATURATE\r\n" +
					"INCREX a BYFLOAT -2 LBOUND .5 SATURATE",
				"*2 $1 0 $1 0 *2 $4 1.25 $4 1.25 *2 $3 0.5 $5 -0.75 ",
			},
			{
				"invalid BYFLOAT",
				"INCREX a BYFLOAT x\r\nINCREX a BYFLOAT 1 BYINT 1\r\nINCREX a BYFLOAT 1 LBOUND 0.5 UBOUND 0.25",
				"-ERR value is not a valid float -ERR syntax error -ERR LBOUND can't be greater than UBOUND ",
			},
		} {
			if got := roundTrip(t, dial(t, addr), "FLUSHALL\r\n"+row.send); got != "+OK "+row.want {
				t.Errorf("%s: sent %q\n got %q\nwant %q", row.name, row.send, got, "+OK "+row.want)
			}
		}
	})
}
