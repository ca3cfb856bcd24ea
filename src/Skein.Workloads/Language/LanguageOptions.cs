using System.Text.Json.Serialization;
using Skein.Core.Files;

namespace Skein.Workloads.Language;

/// <summary>The training text, tokenizer and context length of a language model. Null values use the model's defaults. Immutable.</summary>
public sealed record LanguageOptions
{
    /// <summary>
    /// The maximum size in bytes of a text that <see cref="Workload.LoadDataAsync"/> loads into memory, at eight bytes for each token.
    /// A job trains on a text of any size.
    /// </summary>
    public const long LongestText = 64 << 20;

    private const int LongestContext = 1 << 16;

    /// <summary>
    /// The path, pattern or URL of texts, or of a table with the column <c>text</c>. Null uses the bundled King James Bible.
    /// </summary>
    public string? TextFile { get; init; }

    /// <summary>The encoding of files without a byte order mark, such as <c>windows-1250</c>. Null means UTF-8.</summary>
    [JsonIgnore]
    public string? Encoding { get; init; }

    /// <summary>The tokenizer: <c>bytes</c> or <c>gpt2</c> (<see cref="TextTokenizer.Create"/>). Null uses the model's default.</summary>
    public string? Tokenizer { get; init; }

    /// <summary>The context length in tokens, from 1 to 65,536. Null uses the model's default.</summary>
    public int? Context { get; init; }

    /// <exception cref="ArgumentException">The tokenizer is unknown, the context out of range, or the file missing.</exception>
    internal void Validate()
    {
        if (Tokenizer is not null) _ = TextTokenizer.Create(Tokenizer);
        if (Context is < 1 or > LongestContext)
        {
            throw new ArgumentException($"the context length is {Context} tokens: it must be from 1 to {LongestContext}");
        }

        // Patterns and URLs are listed when they are read.
        if (TextFile is null || LocalPath.SchemeOf(TextFile) is not null || TextFile.AsSpan().ContainsAny('*', '?')) return;
        if (!Path.Exists(TextFile)) throw new ArgumentException($"the text file {TextFile} does not exist");
    }
}
