using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Trains in a single process, without communication.</summary>
public sealed class SingleProcess : Strategy, IDeclaresTraits
{
    /// <inheritdoc/>
    public override int Rank => 0;

    /// <inheritdoc/>
    public override int WorldSize => 1;

    StrategyTraits IDeclaresTraits.Traits => AddState(DeclaredTraits.Single);

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged) => ParameterData.CheckPresent(model);

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        return step.Update(step.Backward(1));
    }

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values) { }
}
