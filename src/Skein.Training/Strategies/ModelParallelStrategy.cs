using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Base class for strategies that partition the model across ranks. An inner strategy synchronizes each partition with its data-parallel
/// replicas, treating the partition as its model. <see cref="Rank"/> and <see cref="WorldSize"/> are those of the inner strategy, so they
/// count model replicas, not processes.
/// </summary>
public abstract class ModelParallelStrategy : Strategy, IDeclaresTraits
{
    private protected ModelParallelStrategy(ProcessGroup group, Strategy? inner)
    {
        ArgumentNullException.ThrowIfNull(group);
        Group = group;
        Inner = inner ?? new SingleProcess();
        NestedStrategy = Inner;
        Inner.CompleteGradients = TryCompleteGradients;
        Choices = Inner.Choices;
        Others = new RanksOfGroups([group, .. Inner.Others.Groups]);
        if (Inner.Traits.CanBeNested) return;
        throw new ArgumentException(
            $"{Inner.GetType().Name} cannot be the inner strategy of a model-parallel strategy, because its ranks do not step in lockstep: "
            + $"use {nameof(DataParallel)} or another strategy that synchronizes gradients in every step",
            nameof(inner));
    }

    /// <summary>The strategy that synchronizes this rank's partition with its data-parallel replicas.</summary>
    public Strategy Inner { get; }

    /// <inheritdoc/>
    public override int Rank => Inner.Rank;

    /// <inheritdoc/>
    public override int WorldSize => Inner.WorldSize;

    /// <inheritdoc/>
    protected internal override TimeSpan GradientCopyTime => Inner.GradientCopyTime;

    /// <inheritdoc cref="Strategy.ModelPart"/>
    internal int NestedPart => (Inner.ModelPart * Group.WorldSize) + Group.Rank;

    /// <summary>The ranks that hold the partitions of one model replica.</summary>
    private protected ProcessGroup Group { get; }

    StrategyTraits IDeclaresTraits.Traits => AddState(DeclaredTraits.ForModelParallel(Inner.Traits, Group.WorldSize));

    /// <summary>See <see cref="Strategy.CompleteGradients"/>.</summary>
    private protected virtual bool TryCompleteGradients(IEnumerable<Parameter> parameters) => CompleteGradients?.Invoke(parameters) ?? true;

    /// <inheritdoc/>
    protected internal override void Finish() => Inner.Finish();

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) Inner.Dispose();
        base.Dispose(disposing);
    }

    /// <summary>The step that the inner strategy runs. It forwards everything that concerns the full model to the outer step.</summary>
    private protected abstract class PartitionStep(TrainingStep outer) : TrainingStep(outer)
    {
        protected TrainingStep Outer { get; } = outer;

        internal override bool HasChanged
        {
            get => Outer.HasChanged;
            set => Outer.HasChanged = value;
        }

        internal override StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes) => Outer.Run(scale, backward, passes);

        internal override bool CanAllPartitionsStep(bool canStep) => Outer.CanAllPartitionsStep(canStep);

        internal override StepOutcome Apply(StepOutcome outcome)
        {
            Outer.Orthogonalizer = Orthogonalizer;
            return Outer.Apply(outcome);
        }
    }
}
