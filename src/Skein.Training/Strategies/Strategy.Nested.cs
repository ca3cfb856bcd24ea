using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// Lets a strategy delegate gradient synchronization to a nested one, as <see cref="AutoStrategy"/> does with the method that it has
/// chosen. Both work on the same model. The outer strategy checks that model, and owns its master weights, the float32 copies of
/// half-precision parameters. This is unrelated to <see cref="NestedStrategy"/>, which gets only a partition of the model.
/// </content>
public abstract partial class Strategy
{
    /// <summary>Whether an outer strategy has already compared the ranks' models and made them equal.</summary>
    private protected bool IsNested { get; private set; }

    /// <summary>Prepares a nested strategy for the model that is attached to this one.</summary>
    private protected void AttachNested(Strategy nested, nn.Module attached, bool isChanged)
    {
        nested.IsNested = true;
        ShareMasterWeights(nested);
        nested.Prepare(attached, isChanged);
    }

    /// <summary>Lets a nested strategy run a step.</summary>
    private protected StepOutcome StepNested(Strategy nested, TrainingStep step)
    {
        // Shared again, because the master weights are created only after the model is attached.
        ShareMasterWeights(nested);
        nested.RelativeBatchSize = RelativeBatchSize;
        return nested.Step(step);
    }

    /// <summary>Disposes a nested strategy, but not the master weights that it shares with the outer one.</summary>
    private protected static void DisposeNested(Strategy nested)
    {
        nested.masters = null;
        nested.Dispose(disposing: true);
    }
}
