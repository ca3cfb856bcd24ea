using Skein.Core.Units;
using Skein.Data.Preprocessing;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Blending;

/// <summary>Predicts one column of a table from the others, with a blend of linear, tree and network models.</summary>
internal sealed class AutoTask() : TableLearnerTask(TimeLimit)
{
    private const string TimeLimit = "--time-limit";

    public override string Name => "auto";

    public override string Summary => $"--model auto chooses the settings of its models itself, within any {TimeLimit}";

    protected override NumberFeatures Numbers => NumberFeatures.Both;

    public override Workload Create(TaskOptions options)
    {
        // Reading the table counts toward the limit.
        var budget = new TimeBudget(SecondsOf(options));
        return CreateWorkload(options, preprocessor => new BlendModel(preprocessor) { Budget = budget }, static preprocessor =>
            from candidate in Candidate.All
            let reason = candidate.WhyNot(preprocessor)
            where reason is not null
            select new Notice(NoticeCode.ModelChoice, $"the blend leaves out {candidate.Name}, because {reason}"));
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new BlendModel(TablePreprocessor.FromJson(description.Preprocessing!));

    public override nn.Module<Tensor, Tensor> Load(string folder, ModelDescription description) => BlendFiles.Read(folder, description);

    public override void Write(ModelToSave saved) => base.Write(BlendFiles.WithMembers(saved));

    public override ILearner Start(LearnerContext context) => new BlendLearner(context);

    private static double SecondsOf(TaskOptions options)
    {
        if (options.Get<string>(TimeLimit) is not { } text) return double.PositiveInfinity;
        if (Quantity.ParseTimeLimit(text) is not (> 0 and var seconds))
        {
            throw new ArgumentException($"{TimeLimit} is '{text}': pass a duration above 0, such as 90s, 10m or 2h");
        }

        // The fit on all rows gets whatever the folds leave.
        return options.Fold is null ? seconds : seconds / (options.Get<int?>("--folds")!.Value + 1);
    }
}
