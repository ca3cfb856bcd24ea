using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// Generates text with a trained language model, one token at a time. Skein's own models use a key-value cache; other models reprocess the
/// whole context for each token. Not thread-safe.
/// </summary>
/// <param name="model">Token ids [n, t] to logits [n, t, vocabulary]; remains the caller's.</param>
/// <param name="tokenizer">What it was trained with.</param>
/// <param name="context">
/// The model's context length, 1 or more. Of a longer text, the model sees the last tokens, filling at least half the context.
/// </param>
public sealed class TextGenerator(nn.Module<Tensor, Tensor> model, TextTokenizer tokenizer, int context)
{
    /// <summary>The number of tokens that this generator has produced, in all texts, including end-of-sequence tokens.</summary>
    public long GeneratedTokens { get; private set; }

    /// <summary>Receives the first continuation piece by piece, as it is generated. A piece never ends inside a character.</summary>
    public Action<string>? TextGenerated { get; init; }

    /// <summary>Generates a continuation of <paramref name="prompt"/>, and returns only the new text.</summary>
    /// <exception cref="ArgumentException">The prompt is empty, or an option out of range.</exception>
    public string Generate(string prompt, GenerationOptions options) => Generate(prompt, options, 1)[0];

    /// <summary>Generates several continuations of <paramref name="prompt"/> in one batch.</summary>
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
        SplitMix64[] random = [.. Enumerable.Range(0, count).Select(text => new SplitMix64(options.Seed, text))];
        if (prompt.Count == 0) throw new ArgumentException("the prompt has no tokens: pass the text to continue");
        int?[] ends = new int?[count];
        List<int>[] texts = [.. random.Select(_ => (List<int>)[.. prompt])];
        (int previous, int sent) = (0, prompt.Count);
        using var modes = TrainingModes.Evaluate(model);
        using var noGradient = no_grad();
        using var cache = new KeyValueCache(Math.Min(context, prompt.Count + options.Tokens));
        for (int token = 0; token < options.Tokens && ends.Contains(null); token++)
        {
            using var scope = NewDisposeScope();
            float[] logits = Read(texts, cache).to(float32).cpu().data<float>().ToArray();
            int vocabulary = logits.Length / count;
            for (int text = 0; text < count; text++)
            {
                Span<float> own = logits.AsSpan(text * vocabulary, vocabulary);
                if (options.RepetitionPenalty != 1) Penalize(own, texts[text], (float)options.RepetitionPenalty);
                // A finished text stays in the batch, and its further tokens are dropped.
                texts[text].Add(Choose(own, options, random[text].NextDouble()));
                if (ends[text] is not null) continue;
                GeneratedTokens++;
                if (options.StopTokens.Contains(texts[text][^1])) ends[text] = texts[text].Count - 1;
            }

            Send(isLast: false);
        }

        Send(isLast: true);
        return [.. texts.Zip(ends, (text, end) => tokenizer.Continuation(text[..(end ?? text.Count)], prompt.Count))];

        // New tokens are decoded together with the previous piece, on which their leading space depends.
        void Send(bool isLast)
        {
            int end = ends[0] ?? texts[0].Count;
            if (TextGenerated is null || end == sent) return;
            string piece = tokenizer.Continuation(texts[0][previous..end], sent - previous);
            if (piece.Length == 0 || (piece[^1] == '\uFFFD' && !isLast)) return;
            TextGenerated(piece);
            (previous, sent) = (sent, end);
        }
    }

    /// <summary>
    /// The token at <paramref name="point"/>, from 0 to below 1, of the distribution that <paramref name="logits"/> give under
    /// these options.
    /// </summary>
    internal static int Choose(ReadOnlySpan<float> logits, GenerationOptions options, double point)
    {
        if (options.Temperature == 0) return IndexOfLargest(logits);
        int[] candidates = [.. Enumerable.Range(0, logits.Length)];
        float[] ascending = logits.ToArray();
        Array.Sort(ascending, candidates);
        int kept = Math.Min(options.TopK ?? candidates.Length, candidates.Length);
        float largest = ascending[^1];
        double[] weights = [.. ascending[^kept..].Select(logit => Math.Exp((logit - largest) / options.Temperature))];
        int first = options.TopP is { } part ? FirstOf(weights, part * weights.Sum()) : 0;
        while (weights[first] < options.MinP) first++;
        double left = point * weights[first..].Sum();
        int chosen = weights.Length - 1;
        for (; chosen > first && left >= weights[chosen]; chosen--) left -= weights[chosen];
        return candidates[^(kept - chosen)];
    }

    // The first of equal ones, like torch.argmax.
    private static int IndexOfLargest(ReadOnlySpan<float> logits)
    {
        int best = 0;
        for (int token = 1; token < logits.Length; token++)
        {
            if (logits[token] > logits[best]) best = token;
        }

        return best;
    }

    private static void Penalize(Span<float> logits, List<int> text, float penalty)
    {
        foreach (int token in text.Distinct()) logits[token] = logits[token] < 0 ? logits[token] * penalty : logits[token] / penalty;
    }

    // From where on the weights add up to that much.
    private static int FirstOf(double[] weights, double sum)
    {
        int first = weights.Length - 1;
        for (double covered = weights[first]; first > 0 && covered < sum; covered += weights[first]) first--;
        return first;
    }

    /// <summary>Returns the logits [n, vocabulary] of what follows each text.</summary>
    private Tensor Read(List<int>[] texts, KeyValueCache cache)
    {
        int length = texts[0].Count;
        if (model is not Gpt gpt) return model.call(Last(Math.Min(length, context))).select(1, -1);
        bool goesOn = cache.Length is > 0 && cache.Length < context;
        // When the context is full, half of it makes room for as many tokens.
        int read = goesOn ? 1 : cache.Length == 0 ? Math.Min(length, context) : (context + 1) / 2;
        if (!goesOn) cache.Clear();
        return gpt.Read(Last(read), cache);

        Tensor Last(int count) => tensor(
            texts.SelectMany(text => text.Skip(length - count)).Select(static token => (long)token).ToArray(), [texts.Length, count],
            device: model.parameters().First().device);
    }
}
