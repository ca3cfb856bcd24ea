namespace Skein.Workloads.Transformers;

/// <summary>The mask of causal attention, with or without a window.</summary>
internal static class CausalMask
{
    /// <summary>
    /// Returns [queries, keys], which end at the same token: true where the key is the query's token or before it, in its window.
    /// </summary>
    public static Tensor Create(long queries, long keys, int? window, Device device)
    {
        Tensor causal = ones(queries, keys, ScalarType.Bool, device).tril(keys - queries);
        return window is { } last ? causal.triu(keys - queries - last + 1) : causal;
    }
}
