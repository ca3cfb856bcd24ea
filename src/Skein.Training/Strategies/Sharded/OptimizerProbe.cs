using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Detects a custom loop's <c>optimizer.zero_grad()</c> under ZeRO. The accumulated gradients are in the strategy's buffers, which that
/// call does not reach, so the strategy must clear them itself. TorchSharp has no hook for the call. Instead, <see cref="Arm"/> gives all
/// of the optimizer's shards one shared scalar as their <c>grad</c> between steps. If this <em>sentinel</em> is later zero or gone, the
/// program has cleared the gradients.
/// </summary>
/// <param name="shards">The optimizer's parameters on this rank.</param>
/// <param name="names">The names of the model's parameters that the optimizer updates on any rank.</param>
internal sealed class OptimizerProbe(IReadOnlyList<Parameter> shards, IReadOnlySet<string> names) : IDisposable
{
    // The sentinel's value: too small to move a weight if the loop calls optimizer.step() by mistake.
    private const float Uncleared = 1e-30f;

    private Tensor? sentinel;

    // Whether the gradients were cleared since the last step.
    private bool wasCleared;

    // The parameters whose gradient would have been null in one process at the last step; null before the first step.
    private string[]? withoutGradient;

    public IReadOnlyList<Parameter> Shards => shards;

    public IReadOnlySet<string> Names => names;

    /// <summary>Gives the shards a new sentinel as their gradient.</summary>
    public void Arm()
    {
        sentinel?.Dispose();
        sentinel = full([], Uncleared, float32, CPU).DetachFromDisposeScope();
        foreach (Parameter shard in shards) shard.grad = sentinel;
    }

    /// <summary>Returns whether the gradients were cleared since the last call, or since <see cref="Arm"/>.</summary>
    public bool ReadAndResetCleared()
    {
        if (sentinel is null || shards.Count == 0) return false;
        using Tensor? gradient = shards[0].grad;
        if (gradient is not null && sentinel.item<float>() != 0) return false;
        Arm();
        wasCleared = true;
        return true;
    }

    /// <summary>
    /// Removes from a step's <paramref name="unused"/> parameters those that one process would still update. TorchSharp's
    /// <c>zero_grad()</c> fills a gradient with zeros instead of setting it to null. So if a parameter had a gradient in the previous step
    /// and is unused in this one, momentum and weight decay still move it.
    /// </summary>
    /// <returns>The names that were removed.</returns>
    public string[] RemoveZeroed(HashSet<string> unused)
    {
        string[] zeroed = wasCleared && withoutGradient is not null ? [.. unused.Where(names.Contains).Except(withoutGradient)] : [];
        unused.ExceptWith(zeroed);
        withoutGradient = [.. unused];
        wasCleared = false;
        return zeroed;
    }

    /// <summary>Removes the sentinel until the next <see cref="Arm"/>.</summary>
    public void Dispose()
    {
        if (sentinel is null) return;
        foreach (Parameter shard in shards.Where(static shard => !shard.IsInvalid)) shard.grad = null;
        sentinel.Dispose();
        sentinel = null;
    }
}
