using Microsoft.Extensions.Logging;
using Skein.Training.Models;

namespace Skein.Workloads.Language;

/// <summary>
/// Generates text with a trained language model, one token at a time. Skein's own models use a key-value cache; other models reprocess the
/// whole context for each token. Not thread-safe.
/// </summary>
/// <remarks>One text may have at most 1 million generated tokens. A process generates 16 texts at once, and the others wait.</remarks>
/// <param name="model">Token ids [n, t] to logits [n, t, vocabulary]; remains the caller's.</param>
/// <param name="tokenizer">What it was trained with.</param>
/// <param name="context">
/// The model's context length, 1 or more. Of a longer text, the model sees the last tokens, filling at least half the context.
/// </param>
public sealed class TextGenerator(nn.Module<Tensor, Tensor> model, TextTokenizer tokenizer, int context)
{
    /// <summary>Receives a warning when a text first outgrows the model's context. Null writes it to standard error.</summary>
    public ILogger? Logger { get; init; }

    /// <summary>The number of tokens that this generator has produced, in all texts, including end-of-sequence tokens.</summary>
    public long GeneratedTokens { get; private set; }

    /// <summary>Receives the first continuation piece by piece, as it is generated. A piece never ends inside a character.</summary>
    public Action<string>? TextGenerated { get; init; }

    /// <summary>Stops a generation before its next token, with an <see cref="OperationCanceledException"/>.</summary>
    public CancellationToken CancellationToken { get; init; }

    internal ContextNotice DroppedContext { get; } = new(context);

    /// <summary>Generates a continuation of <paramref name="prompt"/>, and returns only the new text.</summary>
    /// <exception cref="ArgumentException">The prompt is empty, or an option out of range.</exception>
    public string Generate(string prompt, GenerationOptions options) => Generate(prompt, options, 1)[0];

    /// <summary>Generates several continuations of <paramref name="prompt"/>, in batches.</summary>
    /// <param name="prompt">The text to continue; it is not included in the results.</param>
    /// <param name="options">The sampling settings. The first continuation equals the one generated without batching.</param>
    /// <param name="count">How many, 1 or more.</param>
    /// <exception cref="ArgumentException">The prompt is empty, or an option out of range.</exception>
    public IReadOnlyList<string> Generate(string prompt, GenerationOptions options, int count)
    {
        ArgumentException.ThrowIfNullOrEmpty(prompt);
        return Generate(tokenizer.Encode(prompt), options, count);
    }

    /// <summary>Generates several continuations of a prompt that is already encoded, such as a rendered conversation.</summary>
    /// <inheritdoc cref="Generate(string, GenerationOptions, int)"/>
    public IReadOnlyList<string> Generate(IReadOnlyList<int> prompt, GenerationOptions options, int count)
    {
        ArgumentNullException.ThrowIfNull(prompt);
        ArgumentNullException.ThrowIfNull(options);
        ArgumentOutOfRangeException.ThrowIfLessThan(count, 1);
        options.Validate();
        if (prompt.Count == 0) throw new ArgumentException("the prompt has no tokens: pass the text to continue");
        GeneratedSequence[] texts = [.. Enumerable.Range(0, count).Select(text => new GeneratedSequence(prompt, options, tokenizer, text))];
        using var modes = TrainingModes.Evaluate(model);
        GenerationBatch.Complete(model, context, texts, SendPiece, CancellationToken);
        GeneratedTokens += texts.Sum(static text => (long)text.NewTokens);
        foreach (GeneratedSequence text in texts) DroppedContext.Check(text, Logger);
        return Array.ConvertAll(texts, static text => text.Decode());

        void SendPiece()
        {
            if (TextGenerated is not null && texts[0].TakePiece() is [_, ..] piece) TextGenerated(piece);
        }
    }
}
