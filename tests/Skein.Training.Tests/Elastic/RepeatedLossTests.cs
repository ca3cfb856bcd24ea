using Skein.Collectives;
using Skein.Training.Data;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Elastic jobs that lose one worker after another. ElasticTrainerTests runs one such job with killed processes.</summary>
[Trait("Tier", "Full")]
public sealed class RepeatedLossTests : IDisposable
{
    private const int Epochs = 5;

    private readonly InMemoryDataset data = Models.Data();

    public void Dispose() => data.Dispose();

    [Theory]
    [InlineData("ddp", null, 2)]
    [InlineData("zero3", null, 2)]
    [InlineData("pipeline", null, 2)]
    [InlineData("zero3", "1", 2)]
    [InlineData("zero3", "1:parity", 3)]
    public async Task Losing_two_ranks_and_then_the_one_with_the_result_changes_no_bit(string kind, string? redundancy, int workers)
    {
        int deaths = 0;
        Assert.Equal(await TrainAsync(hasLosses: false), await TrainAsync(hasLosses: true));
        Assert.Equal(3, deaths);

        async Task<string[]> TrainAsync(bool hasLosses)
        {
            await using var job = new ThreadJob(workers, new ElasticSize(workers, workers));
            return await job.RunAsync(async options =>
            {
                await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(group => CreateTrainer(kind, group, EndStep), options)
                {
                    Redundancy = redundancy is null ? null : Redundancy.Parse(redundancy),
                };
                await elastic.FitAsync(data, Epochs, _ =>
                {
                    if (options is { Rank: 0, Restarts: 1 }) Die();
                    return Task.CompletedTask;
                });
                Assert.Equal(4 * Epochs, elastic.Trainer!.Position.TotalSteps);
                return string.Concat(elastic.Trainer.State().Where(static part => part.Kind == "model")
                    .Select(static part => Convert.ToHexString(part.Value.bytes)));

                void EndStep(StepInfo step)
                {
                    bool isVictim = (options.Rank == 1 && step.Step == 6) || (options.Rank == 0 && step.Step == 13);
                    if (hasLosses && isVictim && options.Restarts == 0) Die();
                }
            });
        }

        void Die()
        {
            Interlocked.Increment(ref deaths);
            throw new ThreadJob.Death();
        }
    }

    [Fact]
    public async Task A_new_rank_passes_on_the_state_if_all_others_are_lost_before_it_has_trained()
    {
        const int LossStep = 6;
        List<long> stepsOfNewRank = [];
        await using var job = new ThreadJob(2, new ElasticSize(2, 2));

        await job.RunAsync(async options =>
        {
            await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(Create, options);
            return await elastic.FitAsync(data, epochs: 2);

            Trainer Create(ProcessGroup group)
            {
                // The ranks have exchanged the state by now.
                if (options is { Rank: 0, Restarts: 0 } && group.Generation > 0) throw new ThreadJob.Death();
                return CreateTrainer("ddp", group, EndStep);
            }

            void EndStep(StepInfo step)
            {
                if (options is { Rank: 1, Restarts: 0 } && step.Step == LossStep) throw new ThreadJob.Death();
                if (options is { Rank: 1, Restarts: 1 }) stepsOfNewRank.Add(step.Step);
            }
        });

        Assert.Equal([LossStep + 1, LossStep + 2], stepsOfNewRank);
    }

    private static Trainer CreateTrainer(string kind, ProcessGroup group, Action<StepInfo> completed)
    {
        var model = Models.Seeded(1, static () => nn.Sequential(nn.Linear(20, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 5)));
        return new Trainer(model, static parameters => optim.Adam(parameters, 0.01), Models.CrossEntropy)
        {
            Strategy = Strategies.Create(kind, group),
            BatchSize = 24,
            StepCompleted = completed,
        };
    }
}
