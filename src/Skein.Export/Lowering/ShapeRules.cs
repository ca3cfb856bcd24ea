using static Skein.Export.Graphs.GraphBuilder;

namespace Skein.Export.Lowering;

/// <summary>Operators that rearrange elements: views, splits, joins and repeats.</summary>
internal static class ShapeRules
{
    public static void AddTo(OperatorTable table)
    {
        // Lowering converts each result to its traced type, so conversions need no node of their own here.
        table.AddView("detach alias contiguous to type_as resolve_conj resolve_neg lift_fresh", c => c.X);
        table.Add("clone _to_copy", c => c.X);
        table.AddView("view reshape _unsafe_view", Reshape);
        table.AddView("view_as reshape_as", c => c.X.Reshape(c.Tensor(1).Sizes()));
        table.AddView("flatten", Flatten);
        table.AddView("ravel", c => c.X.Reshape(-1));
        table.AddView("unflatten", c => Replace(c, c.Axis(1), c.Axis(1) + 1, c.Vector(2)));
        table.AddView("unsqueeze", c => c.X.Unsqueeze(c.Axis(1, c.X.Rank + 1)));
        table.AddView("squeeze", c =>
            c.X.Squeeze([.. (c.Count == 1 ? Axes(0, c.X.Rank) : c.Axes(1)).Where(a => c.X.Shape.ElementAtOrDefault((int)a) == 1)]));
        table.AddView("permute", c => c.X.Transpose(c.Axes(1)));
        table.AddView("transpose swapaxes swapdims", c => Swap(c.X, c.Axis(1), c.Axis(2)));
        table.AddView("t", c => c.X.Rank < 2 ? c.X : Swap(c.X, 0, 1));
        table.AddView("mT mH adjoint", c => Swap(c.X, c.X.Rank - 2, c.X.Rank - 1));
        table.AddView("numpy_T", c => c.X.Transpose([.. Axes(0, c.X.Rank).Reverse()]));
        table.AddView("movedim moveaxis", MoveAxes);
        table.AddView("expand broadcast_to", c => c.X.Expand(c.Vector([.. c.List(1).Select(static size => size is -1L ? 1L : size)])));
        table.AddView("expand_as", c => c.X.Expand(c.Tensor(1).Sizes()));
        table.AddView("select", c => c.X.Gather(c.Operand(2, DataType.Int64), c.Axis(1)));
        table.AddView("slice", Slice);
        table.AddView("narrow", Narrow);
        table.AddView("unfold", Unfold);
        table.AddView("diagonal", Diagonal);
        table.AddViews("unbind", c => [.. c.Shapes.Select((_, index) => c.X.Gather(index, c.Axis(1)))]);
        table.AddViews("chunk unsafe_chunk", c => Split(c, () => (c.X.Size(c.Axis(2)).Unsqueeze(0) + (c.Int(1) - 1)) / c.Int(1)));
        table.AddViews("split unsafe_split split_with_sizes unsafe_split_with_sizes", c => (c[1] is object[])
            ? c.Graph.Op("Split", c.Shapes.Length, [c.X, c.Vector(1)], ("axis", c.Axis(2)))
            : Split(c, () => c.Vector(1)));
        table.AddViews("tensor_split", c => Split(c, () => c.Graph.Ints(c.Fixed(-1))));

        table.Add("cat concat concatenate", Concatenate);
        table.Add("stack", Stack);
        table.Add("hstack", c => c.Graph.Concat(c.Shape.Length == 1 ? 0 : 1, [.. c.Tensors(0).Select(part => part.Cast(c.Type))]));
        table.Add("vstack", c => c.Graph.Concat(0, [.. c.Tensors(0).Select(part => Raised(part.Cast(c.Type), part.Rank, 2))]));
        table.Add("repeat tile", Tile);
        table.Add("repeat_interleave", RepeatInterleave);
        table.Add("flip", c => c.Axes(1).Aggregate(c.X, static (x, axis) =>
            x.Op("Slice", x.Graph.Ints(-1), x.Graph.Ints(long.MinValue), x.Graph.Ints(axis), x.Graph.Ints(-1))));
        table.Add("roll", Roll);
        table.Add("diag", c => c.X.Rank == 2 ? Diagonal(c with { Arguments = [c.X, c[1], 0L, 1L] }) : EmbedDiagonal(c));
        table.Add("diag_embed", c => c.Axis(2, c.X.Rank + 1) == c.X.Rank - 1 && c.Axis(3, c.X.Rank + 1) == c.X.Rank
            ? EmbedDiagonal(c)
            : throw c.Unsupported("only the last two axes have a translation"));
        table.Add("tril", c => Triangle(c, upper: false));
        table.Add("triu", c => Triangle(c, upper: true));
        table.AddMany("broadcast_tensors", c => Broadcast(c.Tensors(0)));
        table.AddMany("meshgrid", Grid);
    }

    public static Value Swap(Value x, int a, int b) =>
        x.Transpose([.. Axes(0, x.Rank).Select(axis => axis == a ? b : axis == b ? a : axis)]);

    /// <summary>Expands tensors to their common shape.</summary>
    public static Value[] Broadcast(Value[] tensors)
    {
        Value shape = tensors.Aggregate(static (all, next) => all.Expand(next.Sizes())).Sizes();
        return [.. tensors.Select(tensor => tensor.Expand(shape))];
    }

    private static Value Raised(Value x, int rank, int wanted) => x.Unsqueeze(Axes(0, Math.Max(0, wanted - rank)));

    private static Value Reshape(Call call)
    {
        if (call[1] is not object?[] sizes) throw call.Unsupported("it reinterprets bytes as another type");
        // With at most one dynamic size, the shape is a constant, which runtimes optimize better.
        if (call.Shape.Count(static size => size < 0) <= 1) sizes = [.. call.Shape.Cast<object>()];
        return call.X.Reshape(call.Vector(call.X.IsComplex ? [.. sizes, 2L] : sizes));
    }

    private static Value Flatten(Call call)
    {
        (int start, int end) = (call.Axis(1), call.Axis(2) + 1);
        return call.X.Rank == 0 ? call.X.Reshape(1)
            : end - start == 1 ? call.X
            : start == 1 && end == call.X.Rank ? call.X.Op("Flatten")
            : Replace(call, start, end, call.Graph.Ints(-1));
    }

    private static Value Replace(Call call, int start, int end, Value sizes) => call.Shape.Count(static size => size < 0) <= 1
        ? call.X.Reshape(call.Shape)
        : call.X.Reshape(call.Vector(call.X.Sizes(0, start), sizes, call.X.Sizes(end, call.X.Rank)));

    private static Value MoveAxes(Call call)
    {
        List<long> order = [.. Axes(0, call.X.Rank).Except(call.Axes(1))];
        foreach ((long from, long to) in call.Axes(1).Zip(call.Axes(2)).OrderBy(static move => move.Second)) order.Insert((int)to, from);
        return call.X.Transpose([.. order]);
    }

    private static Value Slice(Call call) => call[2] is null or 0L && call[3] is null or long.MaxValue && call[4] is 1L
        ? call.X
        : call.X.Op(
            "Slice", call.Vector(call[2] ?? 0L), call.Vector(call[3] ?? long.MaxValue), call.Graph.Ints(call.Axis(1)), call.Vector(4));

    // Two slices, because a negative start plus the length may be 0, which as an end would select nothing.
    private static Value Narrow(Call call)
    {
        Value rest = call[2] is 0L ? call.X : call.X.Slice(call.Axis(1), call.Vector(2), call.Graph.Ints(long.MaxValue));
        return rest.Slice(call.Axis(1), call.Graph.Ints(0), call.Vector(3));
    }

    private static Value Unfold(Call call)
    {
        int axis = call.Axis(1);
        (Value size, Value step) = (call.Operand(2, DataType.Int64), call.Operand(3, DataType.Int64));
        Value starts = size.Like(0).Op("Range", call.X.Size(axis) - size + 1, step);
        return call.X.Gather(starts.Unsqueeze(1) + size.Range(), axis).MoveAxis(call.X.Rank + 1, axis + 1, call.X.Rank);
    }

    private static Value Diagonal(Call call)
    {
        (long offset, int first, int second, int rank) = (call.Int(1), call.Axis(2), call.Axis(3), call.X.Rank);
        Value matrices = call.X.Transpose([.. Axes(0, rank).Except([first, second]), first, second]);
        (Value rows, Value columns, long top, long left) = (
            call.X.Size(first), call.X.Size(second), Math.Max(0, -offset), Math.Max(0, offset));
        Value steps = (rows - top).Op("Min", columns - left).Range();
        return matrices.Reshape([.. new long[rank - 2], -1]).Gather(((steps + top) * columns) + steps + left, -1);
    }

    private static Value EmbedDiagonal(Call call)
    {
        if (call.Int(1) != 0) throw call.Unsupported("only the main diagonal has a translation");
        Value steps = call.X.Size(-1).Range();
        return steps.Unsqueeze(1).Op("Equal", steps).Where(call.X.Unsqueeze(-1), call.X.Like(0));
    }

    private static Value[] Split(Call call, Func<Value> dynamicLength)
    {
        int axis = call.Axis(2);
        long[] lengths = [.. call.Shapes.Select(shape => shape[axis])];
        if (!lengths.Contains(-1)) return call.Graph.Op("Split", lengths.Length, [call.X, call.Graph.Ints(lengths)], ("axis", axis));

        // Split fails unless the lengths add up, so the file refuses a size at which the module would get more pieces.
        (Value length, Value size) = (dynamicLength(), call.X.Sizes(axis, axis + 1));
        Value pieces = (size - (length * call.Graph.Ints(Axes(0, lengths.Length)))).Op("Max", size.Like(0)).Op("Min", length);
        return call.Graph.Op("Split", lengths.Length, [call.X, pieces], ("axis", axis));
    }

    private static Value Concatenate(Call call) => call.Graph.Concat(
        call.Axis(1, call.Shape.Length),
        [.. call.Tensors(0).Where(part => part.Rank == call.Shape.Length).Select(part => part.Cast(call.Type))]);     // skips empty(0)

    private static Value Stack(Call call)
    {
        int axis = call.Axis(1, call.Shape.Length);
        return call.Graph.Concat(axis, [.. call.Tensors(0).Select(part => part.Cast(call.Type).Unsqueeze(axis))]);
    }

    private static Value Tile(Call call)
    {
        int rank = call.Shape.Length;
        object?[] repeats = [.. Enumerable.Repeat<object?>(1L, rank - call.List(1).Length), .. call.List(1)];
        return Raised(call.X, call.X.Rank, rank).Op("Tile", call.Vector(repeats));
    }

    private static Value RepeatInterleave(Call call)
    {
        if (call[1] is Value or null) throw call.Unsupported("its repeats must be one number");
        (Value x, int axis) = call[2] is null ? (call.X.Reshape(-1), 0) : (call.X, call.Axis(2));
        Value repeats = call.Operand(1, DataType.Int64);
        return x.Gather((x.Size(axis) * repeats).Range() / repeats, axis);
    }

    private static Value Roll(Call call)
    {
        long[] axes = call.Axes(2);
        Value x = axes.Length == 0 ? call.X.Reshape(-1) : call.X;
        foreach ((object? shift, long axis) in call.List(1).Zip(axes.DefaultIfEmpty()))
        {
            x = x.Gather((x.Size(axis).Range() - call.Vector(shift)).Op("Mod", x.Size(axis)), axis);
        }

        return axes.Length == 0 ? x.Reshape(call.X.Sizes()) : x;
    }

    private static Value Triangle(Call call, bool upper) => call.Graph.Op(
        "Trilu", [call.X.Type.IsFloat() ? call.X : call.X.Cast(DataType.Int64), call.Operand(1, DataType.Int64)], ("upper", upper));

    private static Value[] Grid(Call call)
    {
        Value[] vectors = call.Tensors(0);
        bool swaps = call[1] is "xy" && vectors.Length > 1;
        return Broadcast([.. vectors.Select((vector, index) =>
            vector.Reshape([.. Axes(0, vectors.Length).Select(axis => axis == (swaps && index < 2 ? 1 - index : index) ? -1L : 1)]))]);
    }
}
