using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Detects a custom loop's <c>optimizer.zero_grad()</c> under ZeRO, for which TorchSharp has no hook. Between steps, the optimizer's shards
/// get one shared scalar as their gradient: a sentinel, which that call sets to zero.
/// </summary>
/// <param name="shards">The optimizer's parameters on this rank.</param>
/// <param name="names">The names of the model's parameters that the optimizer updates on any rank.</param>
internal sealed class OptimizerProbe(IReadOnlyList<Parameter> shards, IReadOnlySet<string> names) : IDisposable
{
    // The sentinel's value: too small to move a weight if the loop calls optimizer.step() by mistake.
    private const float Uncleared = 1e-30f;

    private Tensor? sentinel;
    private bool wasCleared;
    // The parameters that would have had no gradient in one process, as of the last step; null before the first.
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
    /// Removes from a step's <paramref name="unused"/> parameters those that would have a gradient of zeros in one process. TorchSharp's
    /// optimizers zero an earlier gradient instead of dropping it, so momentum and weight decay still move its parameter.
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
