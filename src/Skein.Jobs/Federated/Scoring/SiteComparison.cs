using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>Says whether joining paid: the scores of a site's own model and of the shared one, on the site's test rows.</summary>
internal sealed record SiteComparison(TaskScore Own, TaskScore Shared)
{
    private const int ValidatedOneIn = 10, FewestValidated = 10;

    /// <summary>Trains the site's own model, and scores both. It sends nothing.</summary>
    /// <param name="task">What the federation trains.</param>
    /// <param name="description">The shared model's description, with its threshold.</param>
    /// <param name="shared">The shared model.</param>
    /// <param name="rows">The site's rows, which must include test rows.</param>
    /// <param name="options">The seed, and a learner's settings.</param>
    /// <param name="cancellationToken">Stops the training.</param>
    public static async Task<SiteComparison> RunAsync(
        SchemaFederation task, ModelDescription description, nn.Module<Tensor, Tensor> shared, SiteRows rows, TaskOptions options,
        CancellationToken cancellationToken)
    {
        (nn.Module<Tensor, Tensor> own, ModelDescription calibrated) =
            await TrainAsync(task, description, rows, options, cancellationToken);
        using (own) return new(task.Score(calibrated, own, rows), task.Score(description, shared, rows));
    }

    /// <summary>
    /// Fits a model of the federation's kind and features with the defaults and the early stopping of <c>skein train</c>, and gives it a
    /// threshold of its own. The caller disposes it.
    /// </summary>
    public static async Task<(nn.Module<Tensor, Tensor> Model, ModelDescription Description)> TrainAsync(
        SchemaFederation task, ModelDescription description, SiteRows rows, TaskOptions options, CancellationToken cancellationToken)
    {
        // A private run has no validation rows. Without them, the own model would overfit and lack a threshold, and lose unfairly.
        bool needsValidation = task is { Privacy: not null, ChoosesRound: true, Schema.Image: null } && rows.Validation is null;
        ILookup<bool, int> isValidated = Enumerable.Range(0, needsValidation ? rows.Train.Count : 0)
            .ToLookup(row => ValidationSplit.Mix((ulong)(rows.Groups.Train?[row] ?? row) + 1) % ValidatedOneIn == 0);
        bool canValidate = isValidated[true].Count() >= FewestValidated && isValidated.Contains(false);
        using InMemoryDataset? fitted = canValidate ? ClientComparisons.Subset(rows.Train, [.. isValidated[false]]) : null;
        using InMemoryDataset? validation = canValidate ? ClientComparisons.Subset(rows.Train, [.. isValidated[true]]) : null;
        if (fitted is not null) rows = new(fitted, validation, rows.Test);

        description = task.Uncalibrated(task.DescribeAlone(description));
        nn.Module<Tensor, Tensor> model = task.CreateModel(description, options.Seed);
        try
        {
            TaskData data = task.ContextOf(description, model, rows, options).Data;
            await (data.Task.Traits.Learner is null
                ? FitNetworkAsync(task, description, model, data, cancellationToken)
                : FitLearnerAsync(model, data, cancellationToken));
            model.eval();
            SiteScoring scoring = task.CreateScoring(description);
            return (model, scoring.DescribeFrom(scoring.SumCalibration(model, rows)));
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    /// <summary>Returns a table of the metrics of several models on the same rows, with their intervals.</summary>
    public static string Tabulate(params IReadOnlyList<(string Title, TaskScore Score)> models)
    {
        TaskScore last = models[^1].Score;
        string rows = $"{last.Rows:N0} held-out {last.Unit}";
        int width = last.Metrics.Keys.Append(rows).Max(static name => name.Length);
        string[] titles = [.. models.Select(static model => model.Title)];
        if (models[0].Score.Intervals is not null) titles[0] += " (95% interval)";
        IEnumerable<string> lines = last.Metrics.Keys.Select(name => Line(name, models.Select(model => Cell(model.Score, name))));
        return string.Join('\n', lines.Prepend(Line(rows, titles)));

        string Line(string name, IEnumerable<string> cells) =>
            name.PadRight(width) + string.Concat(cells.Select(static cell => $"  {cell,-32}")).TrimEnd();

        static string Cell(TaskScore score, string name) => MetricTable.Text(score.Metrics.GetValueOrDefault(name, double.NaN))
            + (score.Intervals?.GetValueOrDefault(name) is [var low, var high]
                ? $" ({MetricTable.Text(low)} to {MetricTable.Text(high)})"
                : "");
    }

    private static async Task FitNetworkAsync(
        SchemaFederation task, ModelDescription description, nn.Module<Tensor, Tensor> model, TaskData data,
        CancellationToken cancellationToken)
    {
        Hyperparameters defaults = task.DefaultsAlone(description, data.Rows);
        long steps = defaults.Epochs * ((data.Rows + defaults.BatchSize - 1L) / defaults.BatchSize);
        var trainer = new Trainer(
            model, parameters => OptimizerChoice.Create(defaults.Optimizer, defaults.LearningRate, defaults.WeightDecay, parameters),
            task.Loss)
        {
            Strategy = new SingleProcess(),
            BatchSize = defaults.BatchSize,
            MaxGradientNorm = defaults.MaxGradientNorm,
            Seed = data.Options.Seed,
            LearningRate = step => defaults.LearningRateAt(step, defaults.LearningRate) * Hyperparameters.CosineDecay(step, steps),
            Validation = task.ChoosesRound && data.Splits!.Validation is { } heldOut
                ? heldOut with { Patience = defaults.Patience(), KeepBest = true }
                : null,
        };
        // A site's model is only compared with, so its divergence must not end the run.
        trainer.Core.DivergenceRemedy = null;
        using Strategy strategy = trainer.Strategy;
        try
        {
            await trainer.FitAsync(data.Splits!.Train, defaults.Epochs, cancellationToken);
        }
        finally
        {
            trainer.Optimizer?.Dispose();
        }
    }

    private static async Task FitLearnerAsync(nn.Module<Tensor, Tensor> model, TaskData data, CancellationToken cancellationToken)
    {
        await using ProcessGroup alone = (await ProcessGroup.CreateInProcessAsync(1))[0];
        using ILearner learner = data.Task.Fit(new(data, model, alone, null, cancellationToken));
        while (!learner.IsFinished)
        {
            learner.Step();
            cancellationToken.ThrowIfCancellationRequested();
        }
    }
}
