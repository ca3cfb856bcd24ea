using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Tests;
using static TorchSharp.torch;

namespace Skein.Timing.Tests;

/// <summary>How long the stages of a pipeline wait for each other.</summary>
public sealed class PipelineBubbleTests
{
    [Fact]
    public async Task The_measured_bubble_is_near_the_theorys_where_passes_take_equally_long()
    {
        (double Measured, double Simulated)[] bubbles = await RankThreads.Run(4, async group =>
        {
            using InMemoryDataset data = Models.Data(count: 16);
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, static () => nn.Sequential(
                new Slow(20, 16), new Slow(16, 16), new Slow(16, 16), new Slow(16, 5)));
            using var strategy = new PipelineParallel(group, new PipelineOptions { Schedule = PipelineSchedule.Parse("gpipe") });
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 16,
                GradientAccumulation = 4,
            };
            await trainer.FitAsync(data, 8);
            return (strategy.BubbleFraction, strategy.SimulatedBubbleFraction);
        });
        // (4 - 1) / (4 + 4 - 1); what is computed beside the waiting, and a busy machine, add to it.
        Assert.All(bubbles, bubble => Assert.InRange(bubble.Measured, 0.35, 0.6));
        Assert.All(bubbles, bubble => Assert.InRange(bubble.Simulated, 0.35, 0.55));
        Assert.All(bubbles, bubble => Assert.Equal(bubbles[0], bubble));
    }

    /// <summary>A layer that takes its time in the forward pass.</summary>
    private sealed class Slow : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module<Tensor, Tensor> linear;

        public Slow(int inputs, int outputs) : base(nameof(Slow))
        {
            linear = nn.Linear(inputs, outputs);
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            // Long beside a pause of the machine, which would make one stage look slower than the others.
            Thread.Sleep(40);
            return linear.call(input);
        }
    }
}
