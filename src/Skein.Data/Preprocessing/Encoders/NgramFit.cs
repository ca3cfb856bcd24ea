using Skein.Preprocessing.Inputs;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>Counts the texts in which each n-gram occurs, beside the statistics of the column's tokens.</summary>
internal sealed class NgramFit : EncoderFit
{
    public const int MaxNgrams = 50_000;

    private const int CountedNgrams = 1 << 19;

    // A word has several pieces, which would otherwise outweigh it.
    private const double PieceWeight = 0.7;

    private readonly EncoderFit tokens;
    private readonly NumberSketch lengths = new();
    private readonly HashSet<ulong> inText = [];

    public NgramFit(EncoderFit tokens) : base(tokens.Profile)
    {
        this.tokens = tokens;
        Counts = new(CountedNgrams);
    }

    /// <summary>The most n-grams that the encoder gets.</summary>
    public required int Limit { get; init; }

    /// <inheritdoc cref="TextEncoder.Normalizes"/>
    public required bool Normalizes { get; init; }

    public override bool NeedsSecondPass => base.NeedsSecondPass || tokens.NeedsSecondPass;

    public override void Add(Column column, ReadOnlySpan<int> rows)
    {
        tokens.Add(column, rows);
        foreach (int row in rows)
        {
            if (column.Texts[row] is { } text) AddText(Normalizes ? TextNormalizer.Normalize(text) : text);
        }
    }

    public override void Write(BinaryWriter writer)
    {
        base.Write(writer);
        lengths.Write(writer);
        tokens.Write(writer);
    }

    public override void Merge(BinaryReader other)
    {
        base.Merge(other);
        lengths.Merge(other);
        tokens.Merge(other);
    }

    public override void Follow(EncoderFit first)
    {
        base.Follow(first);
        tokens.Follow(((NgramFit)first).tokens);
    }

    protected internal override ColumnSummary? Summarize(long rows, List<Notice> notices)
    {
        // The note that long texts are cut off does not hold for their n-grams.
        if (tokens.Summarize(rows, notices: []) is not { } summary) return null;
        string[] ngrams = Counts!.FindTopByCount(Limit, minimumCount: rows < 50 ? 1 : 2);
        int length = Math.Clamp((int)lengths.Quantiles(0.99)[0], 1, TokenEncoder.LongestInput);
        return summary with { Ngrams = (length, ngrams, Array.ConvertAll(ngrams, ngram => ComputeIdf(ngram, rows))) };
    }

    // FNV-1a
    private static ulong Hash(ReadOnlySpan<char> ngram)
    {
        ulong hash = 14695981039346656037;
        foreach (char character in ngram) hash = (hash ^ character) * 1099511628211;
        return hash;
    }

    private void AddText(string text)
    {
        inText.Clear();
        var reader = new NgramReader(text, stackalloc char[NgramReader.BufferLength]);
        while (reader.MoveNext())
        {
            if (inText.Add(Hash(reader.Current))) Counts!.Add(reader.Current);
        }

        lengths.Add(inText.Count);
    }

    // Smoothed as in scikit-learn, and rounded to keep model.json short.
    private float ComputeIdf(string ngram, long rows)
    {
        double idf = 1 + Math.Log((1.0 + rows) / (1 + Counts!.CountOf(ngram)));
        return (float)Math.Round(NgramReader.IsPiece(ngram) ? PieceWeight * idf : idf, 2);
    }
}
