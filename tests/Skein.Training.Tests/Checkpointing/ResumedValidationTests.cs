using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Fits with patience and a best model that are told to end and go on, against the same that nobody has stopped.</summary>
[Trait("Tier", "Full")]
public sealed class ResumedValidationTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-validation-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    // Epochs have four steps: an evaluation is due after the twelfth.
    [Theory]
    [InlineData("single", 1, "single", 1, 12, 0)]
    [InlineData("single", 1, "single", 1, 12, 1)]
    [InlineData("zero3", 2, "zero3", 3, 14, 0)]
    [InlineData("pipeline", 2, "tensor", 2, 12, 0)]
    [InlineData("averaging", 2, "ddp", 3, 14, 0)]
    public async Task A_resumed_fit_has_its_evaluations_its_patience_and_its_best_model(
        string first, int before, string second, int after, int stop, int earlierFits)
    {
        (TrainingReport expected, double best) = (await TrainAsync("single", 1, "whole", earlierFits))[0];
        Assert.Equal(FitEnd.Patience, expected.End);
        Assert.Equal(best, expected.Evaluations[0].Report.Loss, 1e-6);
        Assert.Equal(FitEnd.Cancellation, (await TrainAsync(first, before, "halves", earlierFits, stop))[0].Report.End);
        // The second time it is over already.
        for (int start = 0; start < 2; start++)
        {
            foreach ((TrainingReport report, double loss) in await TrainAsync(second, after, "halves", earlierFits))
            {
                Assert.Equal((expected.End, expected.Steps), (report.End, report.Steps));
                Assert.Equal(expected.Evaluations, report.Evaluations, static (one, other) =>
                    (one.Step, one.Epoch) == (other.Step, other.Epoch) && Math.Abs(one.Value - other.Value) < 1e-4);
                Assert.Equal(best, loss, 1e-4);
            }
        }
    }

    [Fact]
    public async Task The_best_model_comes_back_where_the_rest_of_a_fit_has_larger_batches()
    {
        await FitAsync(24, stop: 28);
        (TrainingReport report, double loss) = await FitAsync(48);
        Assert.Equal(10, report.Evaluations.Count);
        Assert.Equal(report.Evaluations[0].Report.Loss, loss, 1e-6);

        async Task<(TrainingReport, double)> FitAsync(int batch, int stop = 0)
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var stopping = new CancellationTokenSource();
            Trainer trainer = TrainerOf(
                model, new SingleProcess(), new(data) { LargerIsBetter = true, KeepBest = true }, "run", batch, stop, stopping);
            return await UnlessStoppedAsync(async () =>
                (await trainer.FitAsync(data, epochs: 10, stopping.Token), (await trainer.EvaluateAsync(data)).Loss));
        }
    }

    // The first two fits end by their patience after 8 steps each, with a layer frozen that the third trains.
    [Theory]
    [InlineData("single", 1, false)]
    [InlineData("single", 1, true)]
    [InlineData("zero3", 2, false)]
    [InlineData("averaging", 2, false)]
    public async Task Fits_that_had_ended_early_are_passed_over(string kind, int ranks, bool streams)
    {
        (TrainingReport expected, double best) = await FitAsync("whole");
        Assert.Equal(FitEnd.Cancellation, (await FitAsync("halves", stop: 22)).Report.End);
        (TrainingReport report, double loss) = await FitAsync("halves");
        Assert.Equal(expected.LossHistory, report.LossHistory);
        Assert.Equal(expected.Evaluations.Select(static one => one.Value), report.Evaluations.Select(static one => one.Value));
        Assert.Equal(best, loss);

        async Task<(TrainingReport Report, double Loss)> FitAsync(string folder, int stop = 0) =>
            (await Half.On(kind, ranks, strategy => OnRankAsync(strategy, folder, stop)))[0];

        async Task<(TrainingReport, double)> OnRankAsync(Strategy strategy, string folder, int stop)
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var stopping = new CancellationTokenSource();
            var validation = new Validation<(Tensor, Tensor)>(data) { LargerIsBetter = true, Patience = 1, KeepBest = true };
            Trainer trainer = TrainerOf(model, strategy, validation, folder, 24, stop, stopping);
            var stream = new IterableDataset<(Tensor, Tensor)>(
                Enumerable.Range(0, 4).Select(at => (data.Features.narrow(0, 24 * at, 24), data.Labels.narrow(0, 24 * at, 24))),
                static batch => (int)batch.Item1.shape[0]);
            return await UnlessStoppedAsync(async () =>
            {
                for (int fit = 0; ; fit++)
                {
                    if (ranks == 1) model.parameters().First().requires_grad = fit == 2;
                    TrainingReport ended =
                        await (streams ? trainer.FitAsync(stream, 20, stopping.Token) : trainer.FitAsync(data, 20, stopping.Token));
                    Assert.Equal((FitEnd.Patience, 8, 2), (ended.End, ended.Steps, ended.Epochs));
                    if (fit == 2) return (ended, (await trainer.EvaluateAsync(data)).Loss);
                }
            });
        }
    }

    private static async Task<(TrainingReport Report, double Loss)> UnlessStoppedAsync(Func<Task<(TrainingReport, double)>> train)
    {
        try
        {
            return await train();
        }
        catch (TrainingCanceledException stopped)
        {
            return (stopped.Report, double.NaN);
        }
    }

    private Trainer TrainerOf(
        nn.Module<Tensor, Tensor> model, Strategy strategy, Validation<(Tensor, Tensor)> validation, string folder, int batch, int stop,
        CancellationTokenSource stopping)
    {
        Trainer trainer = null!;
        return trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.05, momentum: 0.5), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = batch,
            Validation = validation,
            Checkpoints = new CheckpointOptions(Path.Combine(directory, folder)) { Resume = true, EverySteps = 1000 },
            StepCompleted = _ =>
            {
                if (trainer.Position.TotalSteps != stop - 1) return;
                trainer.RequestCheckpoint();
                stopping.Cancel();
            },
        };
    }

    private Task<(TrainingReport Report, double Loss)[]> TrainAsync(string kind, int ranks, string folder, int earlierFits, int stop = 0) =>
        Half.On(kind, ranks, async strategy =>
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var stopping = new CancellationTokenSource();
            // So the first evaluation is the best.
            Trainer trainer = TrainerOf(
                model, strategy, new(data) { LargerIsBetter = true, Patience = 4, KeepBest = true }, folder, 24, stop, stopping);
            return await UnlessStoppedAsync(async () =>
            {
                for (int fit = 0; fit < earlierFits; fit++) await trainer.FitAsync(data);
                return (await trainer.FitAsync(data, epochs: 20, stopping.Token), (await trainer.EvaluateAsync(data)).Loss);
            });
        });
}
