namespace Skein.Workloads.Language.Corpus;

/// <summary>Consecutive values of a <see cref="TokenSource"/>.</summary>
internal readonly record struct TokenRange(long Start, int Length)
{
    public long End => Start + Length;
}

/// <summary>An array of tokens, of which a rank can read the parts that it holds. Reading is thread-safe.</summary>
internal abstract class TokenSource
{
    /// <summary>The number of values.</summary>
    public abstract long Length { get; }

    /// <inheritdoc cref="SourceFolders.Names"/>
    public string[] SourceNames { get; init; } = [];

    /// <summary>Returns the index of the folder that a value comes from; 0 without <see cref="SourceNames"/>.</summary>
    public virtual int FindSource(long position) => 0;

    /// <summary>Reads values that this rank holds.</summary>
    public abstract void Read(long start, Span<int> values);

    /// <inheritdoc cref="Read(long, Span{int})"/>
    public int[] Read(TokenRange range)
    {
        var values = new int[range.Length];
        Read(range.Start, values);
        return values;
    }
}

/// <summary>Tokens in memory.</summary>
internal sealed class TokenArray(int[] tokens) : TokenSource
{
    public override long Length => tokens.Length;

    public override void Read(long start, Span<int> values) => tokens.AsSpan((int)start, values.Length).CopyTo(values);
}
