using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The progress of the passes through a unit.</summary>
internal sealed class UnitPassState(ShardedUnit unit)
{
    public ShardedUnit Unit { get; } = unit;

    /// <summary>
    /// The number of its modules' calls that are under way, one within the other: the values are needed until the outermost ends.
    /// </summary>
    public int ForwardDepth { get; set; }

    /// <summary>The modules in which the backward pass is.</summary>
    public HashSet<nn.Module> InBackward { get; } = new(ReferenceEqualityComparer.Instance);

    /// <summary>True if the backward pass has come to one of the modules.</summary>
    public bool HasBegunBackward { get; set; }

    /// <summary>
    /// True if values and gradients stay until the pass ends, since nothing tells when it needs them: a module's output hides its tensors,
    /// or a gradient is itself differentiated.
    /// </summary>
    public bool StaysUnsharded { get; set; }

    /// <summary>True if this rank's gradients are complete, and wait for the ranks to agree on their reduction.</summary>
    public bool IsReadyToReduce { get; set; }

    /// <summary>True if this rank's complete gradients have been reduced since the backward pass began.</summary>
    public bool IsReduced { get; set; }

    /// <summary>True if the unit has been reduced in this pass, possibly for another rank.</summary>
    public bool IsReducedForAny { get; set; }

    /// <summary>True if a parameter had a gradient before that, or got one later: it was used where its values were elsewhere.</summary>
    public bool IsUsedOutside { get; set; }

    /// <summary>Ends the pass, and frees the unit.</summary>
    public void End()
    {
        IsReduced = IsReducedForAny = HasBegunBackward = StaysUnsharded = false;
        ForwardDepth = 0;
        InBackward.Clear();
        Unit.Reshard();
    }
}
