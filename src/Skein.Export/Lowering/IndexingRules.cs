using static Skein.Export.Graphs.GraphBuilder;

namespace Skein.Export.Lowering;

/// <summary>Embeddings, and reads and writes at computed positions.</summary>
internal static class IndexingRules
{
    public static void AddTo(OperatorTable table)
    {
        table.Add("embedding", c => c.X.Gather(c.Tensor(1), 0));
        table.Add("embedding_bag", EmbeddingBag);
        table.Add("one_hot", c => c.Int(1) < 0
            ? throw c.Unsupported("its width depends on the values; pass the number of classes")
            : c.X.Unsqueeze(-1).Op("Equal", c.Operand(1).Range()));
        table.Add("index_select", c => c.X.Gather(c.Tensor(2).Reshape(-1), c.Axis(1)));
        table.Add("gather", c => c.Graph.Op("GatherElements", [c.X, c.Tensor(2)], ("axis", c.Axis(1))));
        table.Add("take", c => c.X.Reshape(-1).Gather(c.Tensor(1), 0));
        table.Add("take_along_dim", TakeAlong);
        table.Add("index", c => Index(c.X, c.X.Rank, c.List(1)));
        table.Add("nonzero", c => c.X.Cast(DataType.Bool).Op("NonZero").Transpose(1, 0));
        table.Add("masked_select", c => c.X.Expand(c.Tensor(1).Sizes()).Op("Compress", c.Tensor(1).Expand(c.X.Sizes()).Reshape(-1)));
        table.Add("bucketize", c => c.X.Unsqueeze(-1).Op(c.Flag(3) ? "GreaterOrEqual" : "Greater", c.Operand(1, c.X.Type))
            .Cast(DataType.Int64).Reduce("ReduceSum", [-1]));

        table.Add("index_put _index_put_impl", IndexPut);
        table.Add("index_add", c => Put(c.X, Selected(c), ArithmeticRules.Scaled(c, c.Operand(3), 4), "add"));
        table.Add("index_copy index_fill", c => Put(c.X, Selected(c), c.Operand(3)));
        table.Add("scatter", c => Scatter(c, c[4] switch { null => "none", "add" => "add", _ => "mul" }));
        table.Add("scatter_add", c => Scatter(c, "add"));
    }

    /// <summary>Returns a tensor of the same shape that holds each element's position in row-major order.</summary>
    public static Value Positions(Value x) => x.Op("Size").Range().Reshape(x.Sizes());

    /// <summary>Returns a copy with <paramref name="values"/>, broadcast, written at row-major <paramref name="positions"/>.</summary>
    public static Value Put(Value x, Value positions, Value values, string reduction = "none") => x.Graph
        .Op("ScatterElements", [x.Reshape(-1), positions.Reshape(-1), values.Expand(positions.Sizes()).Reshape(-1)],
            ("reduction", reduction))
        .Reshape(x.Sizes());

    private static Value Selected(Call call) => Positions(call.X).Gather(call.Tensor(2).Reshape(-1), call.Axis(1));

    private static Value TakeAlong(Call call)
    {
        if (call[2] is null) return call.X.Reshape(-1).Gather(call.Tensor(1).Reshape(-1), 0);
        int axis = call.Axis(2);
        Value indices = call.Tensor(1).Expand(call.Vector(call.X.Sizes(0, axis), 1L, call.X.Sizes(axis + 1, call.X.Rank)));
        return call.Graph.Op("GatherElements", [call.X, indices], ("axis", axis));
    }

    private static Value Scatter(Call call, string reduction)
    {
        Value indices = call.Tensor(2), source = call.Operand(3);
        // The source may be larger than the indices.
        Value values = call[3] is Value { Rank: > 0 }
            ? source.Op("Slice", call.Graph.Ints(new long[indices.Rank]), indices.Sizes())
            : source.Expand(indices.Sizes());
        return call.Graph.Op("ScatterElements", [call.X, indices, values], ("axis", call.Axis(1)), ("reduction", reduction));
    }

    private static Value IndexPut(Call call)
    {
        if (call.List(1) is [Value { Type: DataType.Bool } mask] && call.Tensor(2).Rank == 0 && !call.Flag(3))
        {
            return mask.Unsqueeze(Axes(mask.Rank, call.X.Rank)).Where(call.Operand(2), call.X);
        }

        return Put(call.X, Index(Positions(call.X), call.X.Rank, call.List(1)), call.Operand(2), call.Flag(3) ? "add" : "none");
    }

    // NumPy's advanced indexing. A null index keeps its axis, and a mask stands for the coordinates of its true elements.
    private static Value Index(Value x, int rank, object?[] list)
    {
        var indexed = new List<(long Axis, Value Indices, int Rank)>();
        long next = 0;
        foreach (Value? item in list.Cast<Value?>())
        {
            if (item is null) next++;
            else if (item.Type is not (DataType.Bool or DataType.Uint8)) indexed.Add((next++, item.Cast(DataType.Int64), item.Rank));
            else if (item.Op("NonZero") is var coordinates)
            {
                for (int row = 0; row < item.Rank; row++) indexed.Add((next++, coordinates.Gather(row, 0), 1));
            }
        }

        if (indexed is [var only]) return x.Gather(only.Indices, only.Axis);
        long[] axes = [.. indexed.Select(static one => one.Axis)];
        Value[] parts = ShapeRules.Broadcast([.. indexed.Select(static one => one.Indices)]);
        Value result = x.Transpose([.. axes, .. Axes(0, rank).Except(axes)])
            .Op("GatherND", x.Graph.Concat(-1, [.. parts.Select(static part => part.Unsqueeze(-1))]));

        // The indices' axes come first, unless the indexed axes are adjacent: then they take their place.
        if (axes[^1] - axes[0] >= axes.Length) return result;
        long front = indexed.Max(static one => one.Rank), before = front + axes[0];
        return result.Transpose([.. Axes(front, before), .. Axes(0, front), .. Axes(before, front + rank - axes.Length)]);
    }

    // (weight, indices, offsets, scale_grad_by_freq, mode, sparse, per_sample_weights, include_last_offset, padding_idx)
    private static Value EmbeddingBag(Call call)
    {
        const long Mean = 1, Max = 2;
        if (call.Int(4) == Max) throw call.Unsupported("only the modes sum and mean have a translation");
        (Value indices, Value offsets) = (call.Operand(1, DataType.Int64), call.Operand(2, DataType.Int64));
        Value count = indices.Sizes(), ones = indices.Like(1).Expand(offsets.Sizes());
        if (call.Flag(7)) (offsets, ones) = (offsets.Slice(0, 0, -1), ones.Slice(0, 0, -1));

        // Each offset starts a bag, so the running number of starts is an element's bag.
        Value starts = call.Graph.Op("ScatterElements", [indices.Like(0).Expand(count + 1), offsets, ones], ("reduction", "add"));
        Value bags = (starts.Op("CumSum", indices.Like(0)) - 1).Slice(0, 0, -1).Unsqueeze(1);
        Value counts = (!indices.EqualTo(call.Number(8, -1))).Unsqueeze(1), rows = call.X.Gather(indices, 0);
        if (call.Optional(6) is { } weights) rows *= weights.Unsqueeze(1);
        Value sums = Sum(counts.Where(rows, rows.Like(0)), call.X.Shape[1]);
        return call.Int(4) == Mean ? sums / Sum(counts.Cast(call.Type), 1).Op("Max", sums.Like(1)) : sums;

        Value Sum(Value values, long width) =>
            call.Graph.Op("ScatterND", [values.Like(0).Expand(call.Vector(offsets.Sizes(), width)), bags, values], ("reduction", "add"));
    }
}
