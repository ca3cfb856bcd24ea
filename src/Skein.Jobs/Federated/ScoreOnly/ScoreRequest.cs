using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>The checked settings of <c>--rounds 0</c>, which simulations and coordinators share.</summary>
/// <param name="Model">The model to score.</param>
/// <param name="Schema">What the sites read for it.</param>
/// <param name="Notices">The notices about the settings, which the run raises once it has begun.</param>
internal sealed record ScoreRequest(InitialModel Model, DataSchema Schema, IReadOnlyList<Notice> Notices)
{
    // They may stay in the command of the monthly training.
    private static readonly string[] TrainingOptions =
    [
        "--trees", "--tree-option", "--refit", "--local-epochs", "--batch-size", "--optimizer", "--learning-rate", "--weight-decay",
        "--max-gradient-norm", "--compression", "--model-compression", "--max-client-weight", "--fraction", "--over-selection", "--dropout",
        "--selection", "--speeds", "--availability", "--local-work", "--compare", "--time-column", "--validation-split",
        "--false-alarm-rate", "--ignore", "--column", "--image-size", "--pixel-range", "--augment",
    ];

    /// <summary>Checks a job without loading LibTorch.</summary>
    /// <exception cref="UsageException">There is no such model, sites cannot score it, or an option contradicts it.</exception>
    public static ScoreRequest Of(FederatedJob job)
    {
        string path = job.Spec.InitFrom
            ?? throw new UsageException("--rounds is 0: pass at least 1, or add --init-from MODEL to score that model without training");
        if (job.Privacy.Scope is not null)
        {
            throw new UsageException(
                "--rounds 0 adds up exact sums, which no epsilon covers: remove the options of differential privacy. "
                + "--secure-aggregation hides each site's part");
        }

        if (job.Workload is not null) throw new UsageException("--rounds 0 scores the sites' own data: for a workload, use skein evaluate");
        InitialModel model = Usage.OfData(() => InitialModel.Open(ModelFolder.Find(path)));
        Usage.OfData(() => ScoringModel.CheckKind(model));
        CheckOptions(job, model);
        DataSchema own = InitialSchema.Derive(model) ?? DeriveSchema(model);
        DataSchema schema = job.Schema is null ? own : Narrow(job.Schema, own);
        return new(model, schema, [.. ListNotices(job, model, schema)]);
    }

    /// <summary>Returns the job with this schema, and without the options of training.</summary>
    public T Adapt<T>(T job) where T : FederatedJob => job with
    {
        Spec = TrainingOptions.Aggregate(job.Spec with { Model = FindRecipeModel() }, static (spec, option) => spec.With(option, null)),
        Schema = Schema,
        Strategy = FederatedJob.DefaultStrategy,
        Lora = null,
    };

    // The schema's default recipe reads the samples for any model, except that a pretrained one takes gray images in color.
    private string? FindRecipeModel()
    {
        ModelDescription description = Model.Description;
        bool isPretrained = Model.Table is null && ImagePreprocessing.FromJson(description.Preprocessing).MatchesImageNet;
        return isPretrained && Schema.Image is not null ? description.Architecture.Model : null;
    }

    private static void CheckOptions(FederatedJob job, InitialModel model)
    {
        Compare("--model", job.Model, model.Description.Architecture.Model);
        Compare("--task", job.Spec.Task, model.Description.Task);
        Compare("--target", job.Spec.Target, model.Description.ReadTarget().Name);
        if (job.RunDirectory is { Length: > 0 } run && Path.GetRelativePath(Path.Combine(run, ModelFolder.Name), model.Folder) == ".")
        {
            throw new UsageException($"the score would replace the results of the model's training in {run}: choose another --run-dir");
        }

        void Compare(string option, string? given, string kept)
        {
            if (given is null || NameLookup.Simplify(given) == NameLookup.Simplify(kept)) return;
            throw new UsageException($"{option} {given} contradicts --init-from {job.Spec.InitFrom}, which has {kept}: remove {option}");
        }
    }

    private static DataSchema DeriveSchema(InitialModel model)
    {
        Target target = model.Description.ReadTarget();
        return new()
        {
            Target = new(target.Name, target.IsClassification ? ColumnType.Category : ColumnType.Number) { Values = target.Labels },
            PositiveLabel = target.Labels is [_, _] ? target.Labels[target.PositiveClass] : null,
            Columns = [.. model.Table?.Columns.Select(Describe) ?? []],
            Image = InitialSchema.FindImageShape(model.Description),
        };

        static SchemaColumn Describe(ColumnEncoder column) => new(column.Name, column.Type)
        {
            Length = column switch { VectorEncoder vector => vector.Centers.Count, TokenEncoder tokens => tokens.Length, _ => 0 },
        };
    }

    // The model decides the order of the columns and classes. Any other difference is refused when it is loaded.
    private static DataSchema Narrow(DataSchema agreed, DataSchema own)
    {
        SchemaColumn[] read = [.. own.Columns.SelectMany(column => agreed.Inputs.Where(listed => listed.Name == column.Name))];
        DataSchema schema = read is [] ? agreed : agreed with { Columns = read };
        bool hasSameClasses = agreed.Target.Values.ToHashSet().SetEquals(own.Target.Values);
        if (!hasSameClasses || agreed.Masks is not null) return schema;
        return schema with { Target = agreed.Target with { Values = own.Target.Values }, PositiveLabel = own.PositiveLabel };
    }

    private static IEnumerable<Notice> ListNotices(FederatedJob job, InitialModel model, DataSchema schema)
    {
        List<string> unused = [.. TrainingOptions.Where(job.Spec.Has)];
        if (job.Strategy != FederatedJob.DefaultStrategy) unused.Add("--strategy");
        if (job.Lora is not null) unused.Add("--lora");
        foreach (string option in unused) yield return new(NoticeCode.UnusedOption, $"{option} has no effect with --rounds 0");

        string[] unread = [.. (job.Schema ?? schema).Inputs.Except(schema.Inputs).Select(static column => column.Name)];
        if (unread is not []) yield return new(NoticeCode.UnusedColumn, $"the model does not read {NameLookup.List(unread)}");
        if (model.Description.ReadTarget().WeightColumn is { } weights)
        {
            yield return new(NoticeCode.ScoreCaveat, $"every row counts once, although the model was trained with the weights '{weights}'");
        }
    }
}
