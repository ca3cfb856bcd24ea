using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// Lets a strategy hand the synchronization of its whole model to another one for a while. The outer strategy stays the owner of the steps,
/// the master weights and the checks of the model.
/// </content>
public abstract partial class Strategy
{
    /// <summary>Whether an outer strategy has already compared the ranks' models and made them equal.</summary>
    private protected bool IsNested { get; private set; }

    private protected void AttachNested(Strategy nested, nn.Module attached, bool isChanged)
    {
        nested.IsNested = true;
        ShareMasterWeights(nested);
        nested.Prepare(attached, isChanged);
    }

    private protected StepOutcome StepNested(Strategy nested, TrainingStep step)
    {
        // The master weights are made after the model is attached.
        ShareMasterWeights(nested);
        nested.RelativeBatchSize = RelativeBatchSize;
        return nested.Step(step);
    }

    private protected static void DisposeNested(Strategy nested)
    {
        nested.masters = null;
        nested.Dispose(disposing: true);
    }
}
