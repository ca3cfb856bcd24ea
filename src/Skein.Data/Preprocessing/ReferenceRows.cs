using Skein.Core.Numerics;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing;

/// <summary>
/// The rows with which an explanation compares a row. Against a single row, a column would explain nothing wherever the model
/// treats both values alike. The columns vary independently, so a model stores their quantiles and no training row.
/// </summary>
/// <remarks>
/// There are 16 rows, or down to 4 for more than 64 columns. They combine the quantiles at random, with random words for a text. An anomaly
/// detector has one reference row of ordinary values.
/// </remarks>
internal static class ReferenceRows
{
    // Each reference row costs two predictions per column.
    private const int Max = 16, Fewest = 4, MaxCells = 1024;
    private const double RarestShare = 0.005;
    private const string UnknownCategory = "\uFFFD\uFFFD";

    /// <summary>Returns a column's entry of <see cref="TablePreprocessor.Quantiles"/>; empty for a text, sequence or vector.</summary>
    /// <param name="column">The column.</param>
    /// <param name="keys">The <see cref="CellKeys.ReadKey"/> of a sample of its cells.</param>
    public static double?[] QuantilesOf(ColumnEncoder column, double[] keys)
    {
        if (column is TokenEncoder or VectorEncoder || keys is []) return [];
        double[] sorted = [.. keys];
        if (column is CategoryEncoder category)
        {
            Dictionary<double, double> ids = [];
            var known = Column.FromTexts(column.Name, [.. category.Values.Select(static value => value is "" ? null : value)]);
            for (int at = 0; at < known.Length; at++) ids[CellKeys.ReadKey(known, at)] = at + 1;
            sorted = Array.ConvertAll(keys, key => ids.GetValueOrDefault(key));
        }

        Array.Sort(sorted);
        return QuantilesOf(share => sorted[(int)(share * sorted.Length)]);
    }

    /// <summary>Returns such an entry for a quantile function. A value that nearly all rows share leaves room for the others.</summary>
    public static double?[] QuantilesOf(Func<double, double> valueAt)
    {
        double[] quantiles = [.. Enumerable.Range(0, Max).Select(at => valueAt((at + 0.5) / Max))];
        if (quantiles[0] == quantiles[^1]) (quantiles[0], quantiles[^1]) = (valueAt(RarestShare), valueAt(1 - RarestShare));
        return Array.ConvertAll(quantiles, static value => double.IsFinite(value) ? value : (double?)null);
    }

    /// <summary>Returns the rows as the model's input columns.</summary>
    public static Column[] Of(TablePreprocessor preprocessor)
    {
        // A model without quantiles keeps the contributions that its release gave.
        if (preprocessor.Quantiles is not { } quantiles) return [.. preprocessor.Columns.Select(CreateNeutralCell)];
        int count = Math.Clamp(MaxCells / preprocessor.Columns.Count, Fewest, Max);
        var random = new SplitMix64(0, 1);
        return [.. preprocessor.Columns.Select(column => new Column(column.Name, column.ToSpec().Kind, CellsOf(column)))];

        // A column without quantiles still has its median, or its categories and tokens in the order of their frequency.
        Array CellsOf(ColumnEncoder column) => (column, quantiles.GetValueOrDefault(column.Name)) switch
        {
            (VectorEncoder vector, _) => Draw(_ => vector.Centers
                .Zip(vector.Spreads, (center, spread) => center + (spread * ((2 * random.NextDouble()) - 1))).ToArray()),
            (TokenEncoder tokens, _) => Draw(share => tokens.Vocabulary is [] ? null : TextOf(tokens, share)),
            (CategoryEncoder category, [_, ..] ids) => Draw(share => ValueOf(category, (int)(ids[(int)(share * ids.Length)] ?? 0) - 1)),
            (CategoryEncoder category, _) => Draw(share => ValueOf(category, Zipf(category.Values.Count, share))),
            (_, [_, ..] values) => Draw(share => values[(int)(share * values.Length)] ?? double.NaN),
            (NumberEncoder number, _) => Draw(_ => number.Offset + number.Center),
            (DateTimeEncoder time, _) => Draw(share => double.Lerp(time.Start, time.End, share)),
            _ => Draw(static share => Math.Round(share)),
        };

        T[] Draw<T>(Func<double, T> quantile)
        {
            T[] cells = [.. Enumerable.Range(0, count).Select(row => quantile((row + 0.5) / count))];
            random.Shuffle(cells.AsSpan());
            return cells;
        }

        string TextOf(TokenEncoder tokens, double share) => string.Join(
            tokens is TextEncoder ? " " : "",
            Enumerable.Range(0, tokens is TextEncoder ? (int)(share * (tokens.Length + 1)) : tokens.Length)
                .Select(_ => tokens.Vocabulary[Zipf(tokens.Vocabulary.Count, random.NextDouble())]));
    }

    /// <summary>Returns a column of one cell that tells the model as little as possible.</summary>
    public static Column CreateNeutralCell(ColumnEncoder column)
    {
        Array cell = column switch
        {
            VectorEncoder vector => new double[][] { [.. vector.Centers] },
            TokenEncoder => new string?[] { null },
            CategoryEncoder => new[] { UnknownCategory },
            NumberEncoder number => new[] { number.Offset + number.Center },
            DateTimeEncoder { FlagsMissing: true } time => new[] { double.Lerp(time.Start, time.End, 0.5) },
            _ => new[] { double.NaN },
        };
        return new(column.Name, column.ToSpec().Kind, cell);
    }

    private static string ValueOf(CategoryEncoder category, int index) => category.Values.ElementAtOrDefault(index) ?? UnknownCategory;

    // The quantile of ranks whose frequencies follow Zipf's law.
    private static int Zipf(int ranks, double share) => (int)Math.Pow(ranks + 1, share) - 1;
}
