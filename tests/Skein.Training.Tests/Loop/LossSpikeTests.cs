using Skein.Core;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A trainer stops at an update that is not finite, and can leave out the batches that have caused it.</summary>
public sealed class LossSpikeTests : IDisposable
{
    private const int BatchSize = 24;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-spike-").FullName;
    private readonly InMemoryDataset data = Models.Data(4 * BatchSize);

    public static TheoryData<string> All => Strategies.Cases(Strategies.All);

    private CheckpointOptions Saving => new(directory) { EverySteps = 2, Keep = 1, Warned = static _ => { } };

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [MemberData(nameof(All))]
    [Trait("Tier", "Full")]
    public async Task A_NaN_loss_names_its_step_and_the_checkpoint_to_return_to(string kind)
    {
        string[] messages = await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            return await DivergeAsync(strategy, maxNorm: null, static loss => loss * float.NaN);
        });

        Assert.All(messages, static message => MessageAssert.Names("step 6…step-00000004", message));
    }

    [Theory]
    [InlineData(1.0, "norm…step 6…step-00000004")]
    [InlineData(null, "loss…step 7…step-00000004")]
    public async Task A_NaN_gradient_of_a_finite_loss_shows_in_the_norm_or_in_the_next_loss(double? maxNorm, string expected)
    {
        using var strategy = new SingleProcess();

        MessageAssert.Names(expected, await DivergeAsync(strategy, maxNorm, static loss => loss + (loss * 0).sqrt()));
    }

    [Fact]
    public async Task A_bad_weight_that_no_loss_shows_is_found_in_a_checkpoint()
    {
        using var model = nn.Embedding(3, 2);
        using var tokens = new InMemoryDataset(zeros(1, int64), zeros(1, int64));
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
        {
            Checkpoints = Saving,
            StepCompleted = step => model.weight!.detach()[2].fill_(step.Step < 3 ? 0 : float.NaN),
        };

        var error = await Assert.ThrowsAsync<DivergenceException>(() => trainer.FitAsync(tokens, epochs: 100));

        MessageAssert.Names("step 4…'weight'…step-00000002", error.Message);
        Assert.Equal(6, trainer.Position.TotalSteps);
    }

    [Fact]
    public async Task Skipped_steps_leave_out_their_batches_but_advance_the_schedule()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp(), expected = Models.Mlp();
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Models.CrossEntropy)
        {
            BatchSize = BatchSize,
            Shuffle = false,
            Scheduler = static optimizer => optim.lr_scheduler.ExponentialLR(optimizer, 0.5),
            SkipSteps = [(8, 8), (3, 5)],
        };

        TrainingReport report = await trainer.FitAsync(data, epochs: 2);

        using var scope = NewDisposeScope();
        using var plain = optim.SGD(expected.parameters(), 0.1, momentum: 0.9);
        foreach (int step in (int[])[1, 2, 6, 7])
        {
            int first = (step - 1) % 4 * BatchSize;
            plain.ParamGroups.Single().LearningRate = 0.1 * Math.Pow(0.5, step - 1);
            plain.zero_grad();
            Tensor output = expected.call(data.Features.narrow(0, first, BatchSize));
            Models.CrossEntropy(output, data.Labels.narrow(0, first, BatchSize)).backward();
            plain.step();
        }

        Assert.Equal((8, 4 * BatchSize), (report.Steps, report.Samples));
        Models.AssertClose(Models.Parameters(expected), Models.Parameters(model), 1e-5, 1e-6);
    }

    private async Task<string> DivergeAsync(Strategy strategy, double? maxNorm, Func<Tensor, Tensor> spoil)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        long completed = 0;
        var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), ComputeLoss)
        {
            Strategy = strategy,
            BatchSize = BatchSize,
            MaxGradientNorm = maxNorm,
            Checkpoints = Saving,
            StepCompleted = step => completed = step.Step,
        };
        return (await Assert.ThrowsAsync<DivergenceException>(() => trainer.FitAsync(data, epochs: 5))).Message;

        Tensor ComputeLoss(Tensor output, Tensor labels)
        {
            Tensor loss = Models.CrossEntropy(output, labels);
            return completed == 5 ? spoil(loss) : loss;
        }
    }
}
