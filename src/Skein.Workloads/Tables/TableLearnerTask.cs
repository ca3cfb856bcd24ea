using Skein.Data.Schemas;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables;

/// <summary>A table task with one model, which <c>--model</c> selects by the task's name and a learner fits.</summary>
internal abstract class TableLearnerTask : RowTask
{
    public override bool Claims(TaskOptions options) => options.Model == Name;

    public override Workload? Check(TaskOptions options)
    {
        PlanTable(options);
        return null;
    }

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial) => initial.SupervisedOptions(Name);

    public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options) => Claims(options)
        ? throw new ArgumentException($"--model {Name} cannot be federated: use trees, mlp or linear")
        : null;

    /// <summary>Returns the result of <see cref="LearningTask.Prepare"/>, with the task's own notes in its report.</summary>
    /// <param name="options">The job.</param>
    /// <param name="table">Its rows.</param>
    /// <param name="notes">The notes.</param>
    /// <param name="create">Replaces <see cref="LearningTask.CreateModel"/>.</param>
    /// <param name="estimateFit">Estimates the memory of the fit, without the rows.</param>
    protected DescribedData DataOf(
        TaskOptions options, EncodedTable table, IEnumerable<Notice> notes, Func<nn.Module<Tensor, Tensor>>? create = null,
        Func<MemoryUse, MemoryNeed>? estimateFit = null) =>
        new(this, options, TableModels.Describe(table.Preprocessor) with { Architecture = new(Name, Name) }, table.Load)
        {
            Report = table.Report.With(notes),
            Loss = TableModels.LossFor(table.Preprocessor.Target with { IsSkewed = false, Low = null, High = null }),
            Create = create,
            Footprint = use => table.EstimateMemory(use, estimateFit?.Invoke(use) ?? default),
        };
}
