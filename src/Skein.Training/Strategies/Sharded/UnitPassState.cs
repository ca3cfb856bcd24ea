using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// The progress of the current forward and backward pass through one sharding unit (parameters that ZeRO all-gathers and reduce-scatters
/// together), which <see cref="UnitPasses"/> tracks.
/// </summary>
internal sealed class UnitPassState(ShardedUnit unit)
{
    public ShardedUnit Unit { get; } = unit;

    /// <summary>
    /// The number of nested calls of the unit's modules that are running. The unit stays unsharded until the outermost ends.
    /// </summary>
    public int ForwardDepth { get; set; }

    /// <summary>The unit's modules whose backward pass is running.</summary>
    public HashSet<nn.Module> InBackward { get; } = new(ReferenceEqualityComparer.Instance);

    /// <summary>Whether the backward pass has reached one of the unit's modules.</summary>
    public bool HasBegunBackward { get; set; }

    /// <summary>
    /// Whether the values and gradients stay unsharded until the pass ends, because no hook can detect when they are needed: a module's
    /// output hides its tensors, or a gradient is itself differentiated.
    /// </summary>
    public bool StaysUnsharded { get; set; }

    /// <summary>Whether this rank's gradients are complete, and are waiting for the ranks to negotiate their reduction.</summary>
    public bool IsReadyToReduce { get; set; }

    /// <summary>Whether this rank's complete gradients have been reduced since the backward pass began.</summary>
    public bool IsReduced { get; set; }

    /// <summary>Whether the unit has been reduced in this pass, possibly only at another rank's request.</summary>
    public bool IsReducedForAny { get; set; }

    /// <summary>Whether a parameter got a gradient outside the unit's backward hooks, and so was used while it was resharded.</summary>
    public bool IsUsedOutside { get; set; }

    /// <summary>Ends the pass, and reshards the unit.</summary>
    public void End()
    {
        IsReduced = IsReducedForAny = HasBegunBackward = StaysUnsharded = false;
        ForwardDepth = 0;
        InBackward.Clear();
        Unit.Reshard();
    }
}
