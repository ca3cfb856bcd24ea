using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>The texts that one pass of a <see cref="Gpt"/> continues. Its tensor belongs to the current dispose scope.</summary>
internal sealed class CachedTexts
{
    /// <param name="caches">The cache of each text, before the pass.</param>
    /// <param name="device">The model's device.</param>
    public CachedTexts(IReadOnlyList<KeyValueCache> caches, Device device)
    {
        Caches = caches;
        Longest = caches.Max(static cache => cache.Length);
        long[] lengths = [.. caches.Select(static cache => (long)cache.Length)];
        Positions = Longest == 0 ? null : tensor(lengths, [caches.Count, 1], device: device);
    }

    public IReadOnlyList<KeyValueCache> Caches { get; }

    /// <summary>The number of tokens in the fullest cache.</summary>
    public int Longest { get; }

    /// <summary>The position of each text's new token, [n, 1]; null if the pass reads the texts from their start.</summary>
    public Tensor? Positions { get; }
}
