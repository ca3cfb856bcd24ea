using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;
using static TorchSharp.torch.optim.lr_scheduler;

namespace Skein.Training.Tests;

/// <summary>Two learning-rate schedulers whose updates do not commute, resumed at every checkpoint.</summary>
public sealed class ResumedScheduleTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-schedules-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("warm-up and plateau")]
    [InlineData("cosine and exponential")]
    [InlineData("exponential and lambda")]
    [Trait("Tier", "Full")]
    public async Task Every_step_has_the_rate_of_the_uninterrupted_run(string kind)
    {
        List<double> whole = await RatesAsync(kind, new CheckpointOptions(directory) { EverySteps = 3 });
        Assert.Equal(18, whole.Count);
        foreach (int step in (int[])[3, 6, 8, 12, 15])
        {
            var options = new CheckpointOptions(Path.Combine(directory, $"from-{step}"))
            {
                ResumeFrom = new(new FolderStorage(directory), step),
                Resumed = static _ => { },
                Warned = Assert.Fail,
            };
            Assert.Equal(whole[step..], await RatesAsync(kind, options));
        }
    }

    // Two fits with epochs of four and of two steps, so that the position alone does not tell where epochs ended.
    private static async Task<List<double>> RatesAsync(string kind, CheckpointOptions options)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using InMemoryDataset first = Models.Data(), second = Models.Data(48);
        var rates = new List<double>();
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.05), Models.CrossEntropy)
        {
            BatchSize = 24,
            Checkpoints = options,
            Validation = new(second) { Value = static _ => 1 },
            Scheduler = optimizer => kind[0] switch
            {
                'w' => LinearLR(optimizer, 0.01, 1, 3),
                'c' => CosineAnnealingLR(optimizer, 30, 0.01),
                _ => ExponentialLR(optimizer, 0.9),
            },
            EpochScheduler = optimizer => kind[0] switch
            {
                'w' => ReduceLROnPlateau(optimizer, factor: 0.5, patience: 0, min_lr: [0.005]),
                'c' => ExponentialLR(optimizer, 0.5),
                _ => LambdaLR(optimizer, static epoch => 1.0 / (1 + epoch)),
            },
            StepCompleted = step => rates.Add(step.LearningRate),
        };
        await trainer.FitAsync(first, epochs: 2);
        await trainer.FitAsync(second, epochs: 5);
        return rates;
    }
}
