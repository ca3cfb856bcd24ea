using Skein.Data.Prediction;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>A model folder that has been written.</summary>
/// <param name="Folder">Its path.</param>
/// <param name="Task">The model's task.</param>
/// <param name="Evaluation">The saved model's results on the test split; null if the data names no target.</param>
internal sealed record SavedModel(string Folder, string Task, Evaluation? Evaluation)
{
    private const int RowsPerPull = 1 << 16;

    /// <summary>The saved model's results on the validation split, or those of the folds; null unless the job asks for them.</summary>
    public Evaluation? Validation { get; init; }

    /// <summary>The results of an <see cref="IScoredTask"/> on the test split, which replace <see cref="Evaluation"/>.</summary>
    public TaskScore? Score { get; init; }

    /// <summary>Its results on the validation split; null unless the job asks for them.</summary>
    public TaskScore? ValidationScore { get; init; }

    /// <summary>The importance of a table model's columns on the test split.</summary>
    public ImportanceReport? Importance { get; init; }

    /// <summary>Gathers the trained model, and writes its folder on the rank that has a run directory. All workers call it.</summary>
    /// <returns>Null on the other ranks.</returns>
    public static SavedModel? Write(
        string? directory, Worker worker, Strategy strategy, TrainingData data, QuantizationAwareTraining? quantization,
        CrossValidation? folds)
    {
        TrainOptions options = worker.Options;
        string? folder = directory is null ? null : Path.Combine(directory, ModelFolder.Name);
        using InMemoryDataset? sample = data.Train is OpaqueRows ? null : DataSample.Of(data.Train, 1);
        var description = ModelDescription.Of(options.Workload, options.Model, sample is null ? null : new WorkloadData(sample, sample));
        LearningTask task = TaskRegistry.Named(options.Workload.Name);
        if (quantization is not null) description = description with { ActivationRanges = quantization.Ranges };
        if (data.Target is null && task is not IScoredTask)
        {
            ModelFolder.Write(folder, description, worker.Model, strategy);
            return folder is null ? null : new(folder, description.Task, null);
        }

        if (folder is null)
        {
            foreach (var _ in strategy.FullState(worker.Model)) { }
            return null;
        }

        // A learner's model is whole already, and its state need not be tensors.
        using nn.Module<Tensor, Tensor>? copy = task is ILearnerTask ? null : Gather(worker, strategy);
        nn.Module<Tensor, Tensor> whole = copy ?? worker.Model;
        if (task is IScoredTask scored)
        {
            return Write(folder, scored, new(DataChoice.ValuesOf(options.Spec), description, whole, data, ScorePurpose.Test));
        }

        Evaluation? outOfFold = folds?.Evaluate(data.Target!, options.Spec is { TimeColumn: not null, GroupColumn: null });
        Evaluation evaluation = outOfFold is not null && data.Test == data.Train
            ? outOfFold
            : ModelScoring.Score(whole, data with { Target = outOfFold?.Target ?? data.Target });
        ModelFolder.Write(folder, description.WithTarget(evaluation.Target), whole);
        return new(folder, description.Task, evaluation)
        {
            Importance = data.Test == data.Train ? folds?.Folds[^1].Importance : HeldOutImportance.Of(whole, description, data.Test),
            Validation = !options.Spec.ValidationMetrics || data.Validation is null ? outOfFold
                : data.Validation.Data == data.Test ? evaluation
                : ModelScoring.Score(whole, data with { Test = data.Validation.Data }),
        };
    }

    /// <summary>Returns the summary with this model's fields.</summary>
    public TrainSummary AddTo(TrainSummary summary)
    {
        summary = summary with { ModelDirectory = Folder, Task = Task };
        if (Score is not null)
        {
            return summary with
            {
                TestMetrics = Score.Metrics,
                Baseline = Score.Baseline,
                BaselineMetrics = Score.BaselineMetrics,
                TestIntervals = Score.Intervals,
                TestRows = Score.Rows,
                TestUnit = Score.Unit,
                Target = Score.Target,
                TaskCharts = Score.Charts,
            };
        }

        if (Evaluation is null) return summary;
        IReadOnlyDictionary<string, double> metrics = Evaluation.Metrics();
        return summary with
        {
            TestMetrics = metrics,
            BaselineMetrics = Evaluation.BaselineMetrics(),
            TestIntervals = Evaluation.Intervals?.Around(metrics),
            TestRows = Evaluation.Rows,
            TestCharts = EvaluationCharts.Of(Evaluation),
            TestResiduals = ResidualCharts.Of(Evaluation),
            Target = Evaluation.Target.Name,
            ColumnImportance = Importance,
            TestAccuracy = metrics.TryGetValue("accuracy", out double accuracy) ? accuracy : null,
            DecisionThreshold = Evaluation.Target.Threshold,
        };
    }

    private static SavedModel Write(string folder, IScoredTask task, ScoreContext context)
    {
        using var noGradient = no_grad();
        context.Model.eval();
        context = context with { Description = task.Calibrate(context) };
        TaskScore score = task.Score(context);
        ModelFolder.Write(folder, context.Description, context.Model);
        TrainingData data = context.Data;
        return new(folder, context.Description.Task, null)
        {
            Score = score,
            ValidationScore = !context.Options.Get<bool>("--validation-metrics") || data.Validation is null ? null
                : data.Validation.Data == data.Test ? score
                : task.Score(context with { Data = data with { Test = data.Validation.Data }, Purpose = ScorePurpose.Validation }),
        };
    }

    // A whole float32 copy is what skein predict will run, and needs no other rank, whatever the strategy.
    private static nn.Module<Tensor, Tensor> Gather(Worker worker, Strategy strategy)
    {
        TrainOptions options = worker.Options;
        nn.Module<Tensor, Tensor> whole =
            options.Workload.CreateDeferredModel?.Invoke() ?? options.Workload.CreateModel(options.Model, options.Seed);
        DeferredWeights.Allocate(whole);
        LoraSettings.Apply(options.Lora, whole);
        Dictionary<string, Tensor> state = whole.state_dict();
        foreach ((string name, Tensor value) in strategy.FullState(worker.Model))
        {
            using var noGradient = no_grad();
            state[name].copy_(value);
        }

        foreach ((string name, nn.Module module) in worker.Model.named_modules())
        {
            if (module is not RemoteEmbedding table) continue;
            using var noGradient = no_grad();
            for (long first = 0; first < table.Spec.Rows; first += RowsPerPull)
            {
                using var scope = NewDisposeScope();
                Tensor ids = arange(first, Math.Min(table.Spec.Rows, first + RowsPerPull));
                state[$"{name}.weight"].narrow(0, first, ids.numel()).copy_(table.forward(ids));
            }
        }

        return whole;
    }
}
