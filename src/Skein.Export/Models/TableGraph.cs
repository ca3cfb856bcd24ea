using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Export.Models;

/// <summary>Computes the features of <see cref="TablePreprocessor.Encode"/> with standard ONNX operators.</summary>
internal static class TableGraph
{
    /// <summary>Declares an input for each column, and returns the features: float32 [batch, width].</summary>
    /// <param name="graph">The graph to append to.</param>
    /// <param name="preprocessor">The columns.</param>
    /// <param name="names">The input's name for each column.</param>
    public static Value Encode(GraphBuilder graph, TablePreprocessor preprocessor, IReadOnlyList<string> names)
    {
        // Each block is [batch, k], with the k positions that it fills. All numbers form one block, so a wide table stays fast.
        var blocks = new List<(Value Features, IEnumerable<int> Positions)>();
        var numbers = new List<(NumberEncoder Column, Value Values)>();
        foreach ((ColumnEncoder column, string name) in preprocessor.Columns.Zip(names))
        {
            Value input = Declare(graph, column, name);
            if (preprocessor.RawFeaturesOf(column).Any()) blocks.Add((Raw(column, input), preprocessor.RawFeaturesOf(column)));
            if (!preprocessor.ScaledFeaturesOf(column).Any()) continue;
            if (column is NumberEncoder number) numbers.Add((number, (input - number.Offset).Cast(DataType.Float).Unsqueeze(1)));
            else blocks.Add((Encode(column, input), Enumerable.Range(preprocessor.OffsetOf(column), column.Width)));
        }

        if (numbers.Count > 0)
        {
            Value all = graph.Concat(1, [.. numbers.Select(static one => one.Values)]);
            all = SkipInfinite(all, [.. numbers.Select(static one => one.Column)]);
            blocks.Add((
                Numbers(all, [.. numbers.Select(static one => one.Column)]), numbers.Select(one => preprocessor.OffsetOf(one.Column))));
            // Flags that no feature uses get the position -1.
            blocks.Add((
                all.Op("IsNaN").Cast(DataType.Float),
                numbers.Select(one => one.Column.FlagsMissing ? preprocessor.OffsetOf(one.Column) + 1 : -1)));
        }

        long[] order =
        [
            .. blocks.SelectMany(static block => block.Positions).Index().Where(static one => one.Item >= 0)
                .OrderBy(static one => one.Item).Select(static one => (long)one.Index),
        ];
        return graph.Concat(1, [.. blocks.Select(static block => block.Features)]).Gather(graph.Ints(order), 1);
    }

    /// <summary>Whether a column's input is token ids, because the graph cannot tokenize it.</summary>
    public static bool TakesTokens(ColumnEncoder column) => column is TokenEncoder tokens && !SequenceGraph.CanTokenize(tokens);

    private static Value Declare(GraphBuilder graph, ColumnEncoder column, string name) => column switch
    {
        _ when TakesTokens(column) => graph.Input(name, DataType.Int64, ModelGraph.BatchAxis, (long)column.Width),
        VectorEncoder => graph.Input(name, DataType.Float, ModelGraph.BatchAxis, (long)column.Width),
        CategoryEncoder or SequenceEncoder => graph.Input(name, DataType.String, ModelGraph.BatchAxis),
        DateTimeEncoder or NumberEncoder { Offset: not 0 } => graph.Input(name, DataType.Double, ModelGraph.BatchAxis),
        _ => graph.Input(name, DataType.Float, ModelGraph.BatchAxis),
    };

    private static Value Encode(ColumnEncoder column, Value input) => column switch
    {
        _ when TakesTokens(column) => input.Cast(DataType.Float),
        SequenceEncoder sequence => SequenceGraph.Tokenize(sequence, input),
        VectorEncoder vector => Squash(input, vector.Centers, vector.Spreads),
        DateTimeEncoder date => Date(date, input.Unsqueeze(1)),
        CategoryEncoder category => Category(category, input).Unsqueeze(1),
        BooleanEncoder => input.Op("IsNaN").Where(input.Like(0), input.EqualTo(0).Where(input.Like(-1), input.Like(1))).Unsqueeze(1),
        _ => throw new ExportException(ExportFailure.Unsupported, $"the {column.Type} column '{column.Name}' cannot be exported"),
    };

    private static Value SkipInfinite(Value x, NumberEncoder[] columns)
    {
        float[] skips = Array.ConvertAll(columns, static column => column.SkipsInfinite ? 1f : 0f);
        return skips.Contains(1) ? (x.Op("IsInf") & (x.Graph.Floats(skips) > 0)).Where(x.Like(double.NaN), x) : x;
    }

    private static Value Numbers(Value x, NumberEncoder[] columns)
    {
        if (columns.Any(static column => column.LogScale is not null))
        {
            Value scales = x.Graph.Floats([.. columns.Select(static column => column.LogScale ?? -1)]);
            x = (scales > 0).Where((x / scales).Op("Asinh"), x);
        }

        IEnumerable<float> centers = columns.Select(static column => NumberEncoder.OnScale(column.Center, column.LogScale));
        float[] bends = Array.ConvertAll(columns, static column => column.IsLinear ? 0f : 1f);
        return Squash(x, centers, columns.Select(static column => column.Spread), bends.Contains(0) ? bends : null);
    }

    private static Value Raw(ColumnEncoder column, Value input)
    {
        if (column is VectorEncoder) return input;
        input = input.Unsqueeze(1);
        if (column is not DateTimeEncoder date) return (input - ((NumberEncoder)column).Offset).Cast(DataType.Float);
        IEnumerable<Value> phases = date.Periods.Select(period => input / period).Select(static turns => turns - turns.Op("Floor"));
        return input.Graph.Concat(1, [(input - date.Start) / RawFeatures.DaySeconds, .. phases]).Cast(DataType.Float);
    }

    private static Value Squash(Value x, IEnumerable<float> centers, IEnumerable<float> spreads, float[]? bends = null)
    {
        Value scaled = (x - x.Graph.Floats([.. centers])) / x.Graph.Floats([.. spreads]);
        Value z = scaled.Op("Clip", x.Like(-NumberEncoder.Limit), x.Like(NumberEncoder.Limit));
        Value bent = bends is null ? z : z * x.Graph.Floats(bends);
        return x.Op("IsNaN").Where(x.Like(0), z / ((bent * bent / 9) + 1).Op("Sqrt"));
    }

    private static Value Category(CategoryEncoder column, Value input)
    {
        // LabelEncoder needs at least one key.
        string[] keys = [.. column.Spellings.DefaultIfEmpty("")];
        float[] ids = Array.ConvertAll(keys, key => (float)column.IdOf(key));
        return input.With(
            "LabelEncoder", ("keys_strings", keys), ("values_floats", ids), ("default_float", 0.0)) with
        { Type = DataType.Float };
    }

    // Seconds since 1970 need float64 until they are reduced to a fraction.
    private static Value Date(DateTimeEncoder column, Value seconds)
    {
        List<Value> features = [];
        if (column.HasTrend)
        {
            Value along = ((seconds - column.Start) / (column.End - column.Start)).Cast(DataType.Float);
            features.Add((along.Op("Clip", along.Like(0), along.Like(1)) * 2) - 1);
        }

        foreach (double period in column.Periods)
        {
            Value turns = seconds / period, angle = ((turns - turns.Op("Floor")) * Math.Tau).Cast(DataType.Float);
            features.AddRange(angle.Op("Sin"), angle.Op("Cos"));
        }

        Value all = seconds.Graph.Concat(1, [.. features]), single = seconds.Cast(DataType.Float);
        Value known = (single.Op("IsNaN") | single.Op("IsInf")).Where(all.Like(0), all);
        return column.FlagsMissing ? seconds.Graph.Concat(1, [known, single.Op("IsNaN").Cast(DataType.Float)]) : known;
    }
}
