package script

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/yuin/gopher-lua/ast"
)

// Costs of compilation in steps.
const (
	sourceByteSteps = 10
	nodeSteps       = 40
	functionSteps   = functionBytes / bytesPerStep
)

const (
	maxShortString  = 64 // bytes that one instruction may compare or hash without a further charge
	maxOperatorArgs = 40 // table fields in one call; each needs one of a function's 200 registers
)

// A rewriter transforms a syntax tree so that gopher-lua runs it correctly and at a bounded cost
// per instruction. The names that it introduces contain parentheses, so they cannot collide with a
// script's names. It reports errors by panicking.
type rewriter struct {
	// hasMetatables is false if the script cannot reach setmetatable, so that no field access can
	// follow a long chain of __index tables.
	hasMetatables bool

	line      int // of the node being rewritten
	depth     int
	functions int
	symbols   map[string]bool // distinct constants and names, which the compiler searches linearly
	steps     int             // the estimated cost of compilation
}

// rewrite returns the transformed script.
func rewrite(chunk []ast.Stmt, source string) []ast.Stmt {
	r := &rewriter{
		hasMetatables: strings.Contains(source, "setmetatable") || strings.Contains(source, "_G"),
		symbols:       make(map[string]bool),
		steps:         functionSteps + len(source)*sourceByteSteps,
	}
	return r.block(chunk)
}

func (r *rewriter) fail(format string, args ...any) {
	panic(fmt.Sprintf("%s:%d: ", chunkName, r.line) + fmt.Sprintf(format, args...))
}

func (r *rewriter) charge(steps int) {
	r.steps += steps
	if r.steps > MaxSteps {
		r.fail("script is too complex: compiling it exceeds the limit of %d steps", MaxSteps)
	}
}

// chargeSymbols charges for the compiler's searches for constants or names.
func (r *rewriter) chargeSymbols(symbols ...string) {
	for _, s := range symbols {
		r.symbols[s] = true
		r.charge(len(r.symbols) / 2)
	}
}

// declare charges for local variables. Each one lengthens later searches, even if it reuses a name.
func (r *rewriter) declare(names ...string) {
	for range names {
		r.chargeSymbols("(" + strconv.Itoa(len(r.symbols)))
	}
}

// enter starts the rewriting of a node, and returns a function that ends it.
func (r *rewriter) enter(node ast.PositionHolder) (leave func()) {
	outer := r.line
	r.line = node.Line()
	r.depth++
	if r.depth > maxNesting {
		r.fail("chunk has too many syntax levels")
	}
	r.charge(nodeSteps + r.depth)
	return func() { r.line, r.depth = outer, r.depth-1 }
}

func (r *rewriter) block(stmts []ast.Stmt) (out []ast.Stmt) {
	for _, s := range stmts {
		// The parser represents "local function f" as "local f = function", except that it sets the last line.
		if local, ok := s.(*ast.LocalAssignStmt); ok && local.LastLine() > 0 {
			r.line = s.Line()
			r.declare(local.Names...)
			out = append(out, r.local(local.Names))
			s = at(r, &ast.AssignStmt{Lhs: r.idents(local.Names), Rhs: local.Exprs})
		}
		out = append(out, r.stmt(s))
	}
	return out
}

func (r *rewriter) stmt(stmt ast.Stmt) ast.Stmt {
	defer r.enter(stmt)()
	switch s := stmt.(type) {
	case *ast.AssignStmt:
		return r.assignment(s.Lhs, s.Rhs)
	case *ast.FuncDefStmt:
		target := s.Name.Func
		if target == nil {
			target = at(r, &ast.AttrGetExpr{Object: s.Name.Receiver, Key: r.text(s.Name.Method)})
			s.Func.ParList.Names = slices.Insert(s.Func.ParList.Names, 0, "self")
		}
		return r.assignment([]ast.Expr{target}, []ast.Expr{s.Func})
	case *ast.LocalAssignStmt:
		r.exprs(s.Exprs)
		r.declare(s.Names...)
	case *ast.FuncCallStmt:
		s.Expr = r.expr(s.Expr)
	case *ast.ReturnStmt:
		r.exprs(s.Exprs)
		if last := len(s.Exprs) - 1; last > 0 { // not a tail call, so each return copies all results
			if call, ok := s.Exprs[last].(*ast.FuncCallExpr); ok && !call.AdjustRet {
				s.Exprs[last] = r.values(call)
			}
		}
	case *ast.DoBlockStmt:
		s.Stmts = r.block(s.Stmts)
	case *ast.IfStmt:
		s.Condition = r.expr(s.Condition)
		s.Then = r.block(s.Then)
		s.Else = r.block(s.Else)
	case *ast.WhileStmt, *ast.RepeatStmt, *ast.NumberForStmt, *ast.GenericForStmt:
		return r.loop(s)
	case *ast.GotoStmt, *ast.LabelStmt:
		r.fail("goto and labels are not part of Lua 5.1")
	}
	return stmt
}

// assignment evaluates all operands into new locals, and then assigns them from right to left, as
// Lua does. gopher-lua computes directly into the targets, which breaks "a, b = b, a" and
// "a = f(a) and a + 1", among others.
func (r *rewriter) assignment(targets, values []ast.Expr) ast.Stmt {
	var operandNames, valueNames []string
	var operands []ast.Expr
	var stores []ast.Stmt
	for i, target := range targets {
		r.charge(4 * nodeSteps)
		object := fmt.Sprintf("(object %d)", i)
		key := fmt.Sprintf("(key %d)", i)
		value := fmt.Sprintf("(value %d)", i)
		valueNames = append(valueNames, value)
		field, ok := target.(*ast.AttrGetExpr)
		if !ok {
			stores = append(stores, at(r, &ast.AssignStmt{Lhs: []ast.Expr{r.expr(target)}, Rhs: []ast.Expr{r.ident(value)}}))
			continue
		}
		operandNames = append(operandNames, object, key)
		operands = append(operands, r.expr(field.Object), r.expr(field.Key))
		setCall := r.operator("(set)", r.idents([]string{object, key, value})...)
		stores = append(stores, at(r, &ast.FuncCallStmt{Expr: setCall}))
	}
	slices.Reverse(stores)
	evaluate := r.local(append(operandNames, valueNames...), append(operands, r.exprs(values)...)...)
	return r.do(append([]ast.Stmt{evaluate}, stores...)...)
}

// loop avoids three faults of gopher-lua's compiler.
func (r *rewriter) loop(loop ast.Stmt) ast.Stmt {
	r.charge(4 * nodeSteps)
	functions := r.functions
	// A backward jump to another jump gets a wrong target, so every loop starts with an instruction that has no effect.
	body := func(stmts ...ast.Stmt) []ast.Stmt {
		return append([]ast.Stmt{r.do(r.local([]string{"(unused)"}))}, stmts...)
	}
	switch s := loop.(type) {
	case *ast.WhileStmt:
		exit := at(r, &ast.IfStmt{Condition: r.expr(s.Condition), Else: []ast.Stmt{at(r, &ast.BreakStmt{})}})
		s.Condition = at(r, &ast.TrueExpr{})
		s.Stmts = body(exit, r.do(r.block(s.Stmts)...))
	case *ast.RepeatStmt:
		s.Stmts = body(r.block(s.Stmts)...)
		s.Condition = r.expr(s.Condition)
	case *ast.NumberForStmt:
		r.declare(s.Name)
		s.Init = r.forNumber(s.Init, "initial value")
		s.Limit = r.forNumber(s.Limit, "limit")
		s.Step = r.forNumber(s.Step, "step")
		s.Stmts = r.block(s.Stmts)
	case *ast.GenericForStmt:
		// The expressions after "in" get wrong registers, so they are evaluated before the loop.
		r.declare(s.Names...)
		names := []string{"(iterator)", "(state)", "(control)"}
		loop = r.do(r.local(names, r.exprs(s.Exprs)...), s)
		s.Exprs = r.idents(names)
		s.Stmts = body(r.block(s.Stmts)...)
	}
	if r.functions == functions {
		return loop
	}
	// "break" leaves the upvalues of nested blocks open. They are closed by an enclosing block that
	// has an upvalue of its own.
	r.charge(functionSteps)
	anchor := []string{"(anchor)"}
	returnAnchor := at(r, &ast.ReturnStmt{Exprs: r.idents(anchor)})
	capture := at(r, &ast.FunctionExpr{ParList: &ast.ParList{}, Stmts: []ast.Stmt{returnAnchor}})
	unreachable := at(r, &ast.IfStmt{
		Condition: at(r, &ast.FalseExpr{}),
		Then:      []ast.Stmt{r.local([]string{"(unused)"}, capture)},
	})
	return r.do(r.local(anchor), unreachable, loop)
}

// forNumber converts a parameter of a numeric loop, which may be absent or a string.
func (r *rewriter) forNumber(e ast.Expr, role string) ast.Expr {
	if e == nil {
		return nil
	}
	if _, ok := e.(*ast.NumberExpr); ok {
		return r.expr(e)
	}
	return r.operator("(for)", r.expr(e), r.text(role))
}

func (r *rewriter) exprs(list []ast.Expr) []ast.Expr {
	for i, e := range list {
		list[i] = r.expr(e)
	}
	return list
}

func (r *rewriter) expr(expr ast.Expr) ast.Expr {
	defer r.enter(expr)()
	switch e := expr.(type) {
	case *ast.IdentExpr:
		r.chargeSymbols(e.Value)
	case *ast.StringExpr:
		r.chargeSymbols(e.Value)
	case *ast.NumberExpr:
		r.number(e)
	case *ast.Comma3Expr:
		if !e.AdjustRet {
			return r.values(e)
		}
	case *ast.AttrGetExpr:
		e.Object, e.Key = r.expr(e.Object), r.expr(e.Key)
		if !r.isDirectKey(e.Key) {
			return r.operator("(get)", e.Object, e.Key)
		}
	case *ast.TableExpr:
		return r.table(e.Fields)
	case *ast.FuncCallExpr:
		if e.Func != nil {
			e.Func = r.expr(e.Func)
		} else if e.Receiver = r.expr(e.Receiver); !r.isDirectKey(r.expr(r.text(e.Method))) {
			e.Receiver = r.operator("(receiver)", e.Receiver, r.text(e.Method))
		}
		r.exprs(e.Args)
	case *ast.FunctionExpr:
		r.functions++
		r.charge(functionSteps)
		r.declare(e.ParList.Names...)
		e.Stmts = r.block(e.Stmts)
		if e.ParList.HasVargs { // hide the uninitialized register of Lua 5.0's table "arg"
			r.declare("arg")
			e.Stmts = slices.Insert(e.Stmts, 0, r.local([]string{"arg"}))
		}
		return r.operator("(closure)", e)
	case *ast.LogicalOpExpr:
		e.Lhs, e.Rhs = r.expr(e.Lhs), r.expr(e.Rhs)
	case *ast.RelationalOpExpr:
		e.Lhs, e.Rhs = r.expr(e.Lhs), r.expr(e.Rhs)
		if !isShortLiteral(e.Lhs) && !isShortLiteral(e.Rhs) {
			e.Rhs = r.operator("(compared)", e.Rhs)
		}
	case *ast.ArithmeticOpExpr:
		e.Lhs, e.Rhs = r.expr(e.Lhs), r.expr(e.Rhs)
		if e.Operator == "%" || e.Operator == "^" {
			return r.operator("("+e.Operator+")", e.Lhs, e.Rhs)
		}
	case *ast.StringConcatOpExpr:
		var operands []ast.Expr
		for ok := true; ok; e, ok = expr.(*ast.StringConcatOpExpr) {
			operands = append(operands, e.Lhs)
			expr = e.Rhs
		}
		return r.operator("(..)", r.exprs(append(operands, expr))...)
	case *ast.UnaryLenOpExpr:
		return r.operator("(#)", r.expr(e.Expr))
	case *ast.UnaryMinusOpExpr:
		e.Expr = r.expr(e.Expr)
	case *ast.UnaryNotOpExpr:
		e.Expr = r.expr(e.Expr)
	}
	return expr
}

// number normalizes a literal. gopher-lua reads "0010" as octal, and a malformed or very large number as NaN.
func (r *rewriter) number(e *ast.NumberExpr) {
	r.charge(parseSteps(e.Value))
	x, ok := parseNumber(e.Value)
	if !ok {
		r.fail("malformed number near '%.80s'", e.Value)
	}
	e.Value = strconv.FormatFloat(x, 'g', -1, 64)
	r.charge(parseSteps(e.Value) * r.depth) // constant folding parses the literal again for each enclosing operator
	r.chargeSymbols(e.Value)
}

// table turns a constructor into nested operator calls, one for each run of elements or of keyed fields.
func (r *rewriter) table(fields []*ast.Field) ast.Expr {
	var table ast.Expr = at(r, &ast.NilExpr{})
	for elements, calls := 0, 0; len(fields) > 0 || calls == 0; calls++ {
		if calls > maxNesting {
			r.fail("table constructor is too long")
		}
		args := []ast.Expr{table}
		if len(fields) > 0 && fields[0].Key != nil {
			for ; len(fields) > 0 && fields[0].Key != nil && len(args) < maxOperatorArgs; fields = fields[1:] {
				args = append(args, r.expr(fields[0].Key), r.expr(fields[0].Value))
			}
			table = r.operator("(fields)", args...)
			continue
		}
		args = append(args, r.expr(at(r, &ast.NumberExpr{Value: strconv.Itoa(elements)})))
		for ; len(fields) > 0 && fields[0].Key == nil && len(args) < maxOperatorArgs; fields = fields[1:] {
			args = append(args, r.expr(fields[0].Value))
			elements++
		}
		if len(fields) > 0 {
			table = r.operator("(elements)", args...)
		} else { // a final call supplies all its results
			table = at(r, &ast.FuncCallExpr{Func: r.ident("(elements)"), Args: args, AdjustRet: true})
		}
	}
	return table
}

// isDirectKey reports whether gopher-lua itself can read a key correctly and in constant time. See
// hole for integer keys.
func (r *rewriter) isDirectKey(key ast.Expr) bool {
	_, isString := key.(*ast.StringExpr)
	return isString && !r.hasMetatables && isShortLiteral(key)
}

func isShortLiteral(expr ast.Expr) bool {
	s, isString := expr.(*ast.StringExpr)
	_, isLiteral := expr.(ast.ConstExpr)
	return isLiteral && (!isString || len(s.Value) <= maxShortString)
}

// operator returns a call of one of the operators. Each argument supplies one value, and the call has one result.
func (r *rewriter) operator(name string, args ...ast.Expr) ast.Expr {
	if call, ok := args[len(args)-1].(*ast.FuncCallExpr); ok {
		call.AdjustRet = true
	}
	return at(r, &ast.FuncCallExpr{Func: r.ident(name), Args: args, AdjustRet: true})
}

// values returns an expression with all values of e that charges for copying them.
func (r *rewriter) values(e ast.Expr) ast.Expr {
	return at(r, &ast.FuncCallExpr{Func: r.ident("(values)"), Args: []ast.Expr{e}})
}

func (r *rewriter) local(names []string, values ...ast.Expr) ast.Stmt {
	return at(r, &ast.LocalAssignStmt{Names: names, Exprs: values})
}

func (r *rewriter) do(stmts ...ast.Stmt) ast.Stmt { return at(r, &ast.DoBlockStmt{Stmts: stmts}) }

func (r *rewriter) text(s string) ast.Expr { return at(r, &ast.StringExpr{Value: s}) }

func (r *rewriter) ident(name string) ast.Expr {
	r.charge(nodeSteps + r.depth)
	r.chargeSymbols(name)
	return at(r, &ast.IdentExpr{Value: name})
}

func (r *rewriter) idents(names []string) (list []ast.Expr) {
	for _, name := range names {
		list = append(list, r.ident(name))
	}
	return list
}

// at gives a new node the current line.
func at[Node ast.PositionHolder](r *rewriter, node Node) Node {
	node.SetLine(r.line)
	node.SetLastLine(r.line)
	return node
}
