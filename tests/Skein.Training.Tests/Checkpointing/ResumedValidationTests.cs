using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Fits with patience and a best model that are told to end and go on, against the same that nobody has stopped.</summary>
public sealed class ResumedValidationTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-validation-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    // Epochs have four steps: an evaluation is due after the twelfth.
    [Theory]
    [InlineData("single", 1, "single", 1, 12, 0)]
    [InlineData("single", 1, "single", 1, 14, 1)]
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

    private Task<(TrainingReport Report, double Loss)[]> TrainAsync(string kind, int ranks, string folder, int earlierFits, int stop = 0) =>
        Half.On(kind, ranks, async strategy =>
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var stopping = new CancellationTokenSource();
            Trainer trainer = null!;
            trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                // So the first evaluation is the best.
                Validation = new(data) { LargerIsBetter = true, Patience = 4, KeepBest = true },
                Checkpoints = new CheckpointOptions(Path.Combine(directory, folder)) { Resume = true, EverySteps = 1000 },
                StepCompleted = _ =>
                {
                    if (trainer.Position.TotalSteps != stop - 1) return;
                    trainer.RequestCheckpoint();
                    stopping.Cancel();
                },
            };
            try
            {
                for (int fit = 0; fit < earlierFits; fit++) await trainer.FitAsync(data);
                return (await trainer.FitAsync(data, epochs: 20, stopping.Token), (await trainer.EvaluateAsync(data)).Loss);
            }
            catch (TrainingCanceledException stopped)
            {
                return (stopped.Report, double.NaN);
            }
        });
}
