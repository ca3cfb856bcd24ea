using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tables;

/// <summary>A table task with one model, which <c>--model</c> selects by the task's name and a learner fits.</summary>
/// <param name="own">The options that configure the model.</param>
internal abstract class TableLearnerTask(params string[] own) : TabularTask, ILearnerTask
{
    public override IReadOnlyList<string> Options => [.. base.Options, .. own];

    public override bool Claims(TaskOptions options) => options.Get<string>("--model") == Name;

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial) => initial.SupervisedOptions(Name);

    public override FederatedRecipe? Federate(DataSchema schema, string? model, string? pretrained) => model == Name
        ? throw new ArgumentException($"--model {Name} cannot be federated, because trees have no weights to average: use mlp or linear")
        : null;

    public abstract ILearner Start(LearnerContext context);

    /// <summary>Returns the result of <see cref="LearningTask.Create"/>.</summary>
    /// <param name="options">The job.</param>
    /// <param name="create">Builds the unfitted model.</param>
    /// <param name="check">Checks the options against the table, and returns notes for the user.</param>
    protected Workload CreateWorkload(
        TaskOptions options, Func<TablePreprocessor, nn.Module<Tensor, Tensor>> create, Func<TablePreprocessor, IEnumerable<Notice>> check)
    {
        // The model's options do not change the rows, so all trials of a study share them.
        Workload table = base.Create(options with { ValueOf = option => own.Contains(option) ? null : options.ValueOf(option) });
        var outline = new Workload
        {
            Name = Name,
            Description = table.Description,
            Models = [new(Name, static _ => throw new InvalidOperationException("the model depends on its data: use the fitted workload"))],
            // Only the final evaluation uses them.
            Defaults = new(Epochs: 1, BatchSize: 4096, "sgd", LearningRate: 0.1),
            Loss = TableModels.Loss,
        };
        return outline.FittedBy(() =>
        {
            DataInspection data = table.InspectData!();
            ModelDescription description = data.Fitted.DescribeModel!(TableModels.Names[0]) with { Architecture = new(Name, Name) };
            var preprocessor = TablePreprocessor.FromJson(description.Preprocessing!);
            DataReport report = ((DataReport)data.Report).With(check(preprocessor));
            Workload fitted = outline;
            return fitted = outline with
            {
                Models = [new(Name, _ => create(preprocessor))],
                DescribeModel = _ => description,
                InspectData = () => new(fitted, report),
                PrepareAsync = async token => await data.Fitted.LoadAsync(token).ConfigureAwait(false) with { Fitted = fitted },
            };
        });
    }
}
