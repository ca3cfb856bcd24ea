namespace Skein.Workloads.Transformers;

/// <summary>The texts that one pass of a <see cref="Gpt"/> continues. Its tensor belongs to the current dispose scope.</summary>
internal sealed class CachedTexts
{
    /// <param name="caches">The cache of each text, before the pass.</param>
    /// <param name="input">The tokens of the pass, [n, t].</param>
    public CachedTexts(IReadOnlyList<KeyValueCache> caches, Tensor input)
    {
        Caches = caches;
        Longest = caches.Max(static cache => cache.Length);
        LongestPrompt = caches.Max(static cache => cache.PromptLength);
        if (Longest == 0) return;
        int count = (int)input.size(1);
        long[] positions = [.. caches.SelectMany(cache => Enumerable.Range(cache.Length, count)).Select(static at => (long)at)];
        Positions = tensor(positions, [caches.Count, count], device: input.device);
    }

    public IReadOnlyList<KeyValueCache> Caches { get; }

    /// <summary>The number of tokens in the fullest cache.</summary>
    public int Longest { get; }

    /// <summary>The length of the longest prompt, with the chunks that later passes read.</summary>
    public int LongestPrompt { get; }

    /// <summary>The positions of each text's new tokens, [n, t]; null if the pass reads the texts from their start.</summary>
    public Tensor? Positions { get; }
}
