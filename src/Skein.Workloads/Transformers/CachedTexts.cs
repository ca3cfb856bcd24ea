using Skein.Training.LibTorch;

namespace Skein.Workloads.Transformers;

/// <summary>The texts that one pass of a <see cref="Gpt"/> continues. Its tensors belong to the current dispose scope.</summary>
internal sealed class CachedTexts
{
    private readonly Dictionary<int, (long First, Tensor Mask)> visible = [];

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
        Positions = PinnedMemory.Upload(tensor(positions, [caches.Count, count]), input.device);
        // On the CPU, launches cost little, and each text gets the same bits in any batch.
        if (input.device_type != TorchSharp.DeviceType.CUDA || count > 1 || caches.Count == 1) return;
        Stack = CacheStack.Of(caches);
        Places = Stack.FindNextPlaces(input.device);
    }

    public IReadOnlyList<KeyValueCache> Caches { get; }

    /// <summary>The number of tokens in the fullest cache.</summary>
    public int Longest { get; }

    /// <summary>The length of the longest prompt, with the chunks that later passes read.</summary>
    public int LongestPrompt { get; }

    /// <summary>The positions of each text's new tokens, [n, t]; null if the pass reads the texts from their start.</summary>
    public Tensor? Positions { get; }

    /// <summary>The caches in one tensor, if a GPU adds one token to each of several texts; otherwise null.</summary>
    public CacheStack? Stack { get; }

    /// <summary>The places of the new tokens in <see cref="Stack"/>.</summary>
    public Tensor? Places { get; }

    /// <summary>Returns which of the stack's tokens each new token sees: a mask [n, 1, 1, t] of those from the first on.</summary>
    /// <param name="window">The number of latest tokens that a token sees; null for all.</param>
    public (long First, Tensor Mask) FindVisible(int? window)
    {
        int reach = window ?? int.MaxValue;
        if (visible.TryGetValue(reach, out (long, Tensor) known)) return known;
        int earliest = Math.Max(0, Caches.Min(static cache => cache.Length) + 1 - reach);
        (int first, int end) = Stack!.Cover(earliest, Longest);
        Tensor ages = Positions! - arange(first, end, int64, Positions!.device);      // [n, t]
        // Later layers need it too, so it lives as long as the positions.
        Tensor mask = ages.ge(0).logical_and_(ages.lt(reach)).view(Caches.Count, 1, 1, -1).MoveToOtherDisposeScope(Positions);
        return visible[reach] = (first, mask);
    }
}
