using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing.Probing;

/// <summary>Features of a sample's rows, for a <see cref="LinearProbe"/>.</summary>
/// <param name="Rows">The features of each row that are not 0.</param>
/// <param name="Width">The number of features.</param>
internal sealed record SparseRows((int Index, float Value)[][] Rows, int Width)
{
    // Bounds the numbers that a linear regression leaves unclipped.
    private const float LargestNumber = 3;

    /// <summary>Returns the TF-IDF vectors of a column, each of the given length.</summary>
    public static SparseRows OfText(NgramEncoder encoder, Column column, float length)
    {
        var rows = new (int, float)[column.Length][];
        var ids = new float[encoder.Width];
        for (int row = 0; row < rows.Length; row++)
        {
            Array.Clear(ids);
            encoder.Encode(column.Slice(row, 1), ids, ids.Length);
            int count = ids.AsSpan(encoder.Length).LastIndexOfAnyExcept(0) + 1;
            int[] ngrams = Array.ConvertAll(ids[encoder.Length..(encoder.Length + count)], static id => (int)id - 1);
            float scale = length / MathF.Sqrt(ngrams.Sum(ngram => encoder.Idf[ngram] * encoder.Idf[ngram]));
            rows[row] = Array.ConvertAll(ngrams, ngram => (ngram, scale * encoder.Idf[ngram]));
        }

        return new(rows, encoder.Ngrams.Count);
    }

    public static SparseRows OfCategory(float[] ids, float scale) =>
        new(Array.ConvertAll(ids, id => new[] { ((int)id, scale) }), (int)ids.Max() + 1);

    public static SparseRows OfNumber(float[] values, float scale) =>
        new(Array.ConvertAll(values, value => new[] { (0, scale * Math.Clamp(value, -LargestNumber, LargestNumber)) }), 1);

    /// <summary>Puts the features of the same rows side by side.</summary>
    public static SparseRows Join(IReadOnlyList<SparseRows> parts)
    {
        var rows = new (int, float)[parts[0].Rows.Length][];
        List<(int, float)> joined = [];
        for (int row = 0; row < rows.Length; row++)
        {
            int first = 0;
            foreach (SparseRows part in parts)
            {
                foreach ((int index, float value) in part.Rows[row]) joined.Add((first + index, value));
                first += part.Width;
            }

            rows[row] = [.. joined];
            joined.Clear();
        }

        return new(rows, parts.Sum(static part => part.Width));
    }
}
