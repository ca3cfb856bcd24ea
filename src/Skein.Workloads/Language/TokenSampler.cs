using System.Numerics.Tensors;

namespace Skein.Workloads.Language;

/// <summary>Chooses the next token from a language model's logits.</summary>
internal static class TokenSampler
{
    /// <summary>
    /// Returns the token at <paramref name="point"/>, from 0 to below 1, of the distribution that <paramref name="logits"/> give under
    /// these options.
    /// </summary>
    public static int Choose(ReadOnlySpan<float> logits, GenerationOptions options, double point)
    {
        // The first of equal ones, like torch.argmax.
        if (options.Temperature == 0) return TensorPrimitives.IndexOfMax(logits);
        (int[] candidates, float[] ascending) = SortLargest(logits, options.TopK ?? logits.Length);
        float largest = ascending[^1];
        double[] weights = Array.ConvertAll(ascending, logit => Math.Exp((logit - largest) / options.Temperature));
        int first = options.TopP is { } part ? FindNucleus(weights, part * weights.Sum()) : 0;
        while (weights[first] < options.MinP) first++;
        double left = point * weights[first..].Sum();
        int chosen = weights.Length - 1;
        for (; chosen > first && left >= weights[chosen]; chosen--) left -= weights[chosen];
        return candidates[chosen];
    }

    /// <summary>Applies <see cref="GenerationOptions.RepetitionPenalty"/> to the logits of the tokens that a text has.</summary>
    public static void Penalize(Span<float> logits, IEnumerable<int> text, float penalty)
    {
        foreach (int token in text.Distinct()) logits[token] = logits[token] < 0 ? logits[token] * penalty : logits[token] / penalty;
    }

    // Sorting a whole vocabulary can take longer than the model's pass, so a heap selects the top k.
    private static (int[] Tokens, float[] Ascending) SortLargest(ReadOnlySpan<float> logits, int count)
    {
        int[] tokens = count < logits.Length ? SelectLargest(logits, count) : [.. Enumerable.Range(0, logits.Length)];
        float[] ascending = new float[tokens.Length];
        for (int at = 0; at < tokens.Length; at++) ascending[at] = logits[tokens[at]];
        Array.Sort(ascending, tokens);
        return (tokens, ascending);
    }

    private static int[] SelectLargest(ReadOnlySpan<float> logits, int count)
    {
        var largest = new PriorityQueue<int, float>(count);
        for (int token = 0; token < count; token++) largest.Enqueue(token, logits[token]);
        for (int token = count; token < logits.Length; token++) largest.EnqueueDequeue(token, logits[token]);
        return [.. largest.UnorderedItems.Select(static item => item.Element)];
    }

    // Returns the index from which the weights add up to that sum.
    private static int FindNucleus(double[] weights, double sum)
    {
        int first = weights.Length - 1;
        for (double covered = weights[first]; first > 0 && covered < sum; covered += weights[first]) first--;
        return first;
    }
}
