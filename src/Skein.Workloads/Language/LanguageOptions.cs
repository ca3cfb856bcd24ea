namespace Skein.Workloads.Language;

/// <summary>The training text, tokenizer and context length of a language model. Null values use the model's defaults. Immutable.</summary>
public sealed record LanguageOptions
{
    /// <summary>The maximum size of the text in bytes. Every worker keeps all tokens in memory, at eight bytes each.</summary>
    public const long LongestText = 64 << 20;

    private const int LongestContext = 1 << 16;

    /// <summary>The path of a text file in UTF-8, or in UTF-16 with a byte order mark. Null uses the bundled King James Bible.</summary>
    public string? TextFile { get; init; }

    /// <summary>The tokenizer: <c>bytes</c> or <c>gpt2</c> (<see cref="TextTokenizer.Create"/>). Null uses the model's default.</summary>
    public string? Tokenizer { get; init; }

    /// <summary>The context length in tokens, from 1 to 65,536. Null uses the model's default.</summary>
    public int? Context { get; init; }

    /// <exception cref="ArgumentException">
    /// The tokenizer is unknown, the context out of range, or the file missing or too large.
    /// </exception>
    internal void Validate()
    {
        if (Tokenizer is not null) _ = TextTokenizer.Create(Tokenizer);
        if (Context is < 1 or > LongestContext)
        {
            throw new ArgumentException($"the context length is {Context} tokens: it must be from 1 to {LongestContext}");
        }

        if (TextFile is null) return;
        if (Directory.Exists(TextFile)) throw new ArgumentException($"{TextFile} is a folder, but a text file is expected");
        var file = new FileInfo(TextFile);
        if (!file.Exists) throw new ArgumentException($"the text file {TextFile} does not exist");
        if (file.Length > LongestText)
        {
            throw new ArgumentException(
                $"the text file {TextFile} has {file.Length:N0} bytes, more than the limit of {LongestText:N0}: train on a part of it");
        }
    }
}
