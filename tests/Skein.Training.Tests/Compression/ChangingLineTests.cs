using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Compression;

/// <summary>What <c>auto</c> does when the line changes, by a clock on which a line takes as long as the test says.</summary>
[Trait("Tier", "Full")]
public class ChangingLineTests
{
    private const double Slow = 1e-5;
    private const double Fast = 1e-12;

    [Fact]
    public async Task Auto_chooses_again_when_the_line_has_changed_and_only_then()
    {
        string[][] all = await RankThreads.Run(2, group =>
        {
            using var training = new Training(group);
            training.Clock.SecondsPerByte = Slow;
            string slow = training.Run(100);
            Assert.NotEqual("none", slow);
            Assert.InRange(training.BytesInTheLast(64), 1, training.ModelBytes);

            // Not half as slow again.
            training.Clock.SecondsPerByte = 1.5 * Slow;
            Assert.Equal(slow, training.Run(100));
            Assert.InRange(training.BytesInTheLast(64), 1, training.ModelBytes);

            training.Clock.SecondsPerByte = Fast;
            string fast = training.Run(100);
            Assert.Equal("none", fast);

            training.Clock.SecondsPerByte = Slow;
            Assert.Equal(slow, training.Run(100));
            return training.Steps;
        });
        // The method, and the parameters to the last bit, after each step.
        Assert.Equal(all[0], all[1]);
    }

    /// <summary>Training with a clock on which a step takes a second besides its exchanges.</summary>
    private sealed class Training : IDisposable
    {
        private readonly nn.Module<Tensor, Tensor> model = Models.Seeded(
            1, static () => nn.Sequential(nn.Linear(64, 64), nn.Linear(64, 64)));

        private readonly Tensor features;
        private readonly optim.Optimizer optimizer;
        private readonly DataParallel strategy;
        private readonly ProcessGroup group;
        private readonly List<string> steps = [];
        private readonly List<long> bytes = [];

        public Training(ProcessGroup group)
        {
            this.group = group;
            Clock = new LineClock(group);
            features = Models.Seeded(2 + group.Rank, static () => randn(4, 64));
            optimizer = optim.SGD(model.parameters(), 0.001);
            strategy = new DataParallel(group, new DataParallelOptions
            {
                Overlap = false,
                Compression = new CompressionOptions { Rules = CompressionRules.Parse("auto"), Clock = Clock },
            });
        }

        public LineClock Clock { get; }

        public string[] Steps => [.. steps];

        public long ModelBytes => model.parameters().Sum(static parameter => parameter.numel()) * sizeof(float);

        public long BytesInTheLast(int count) => bytes[^1] - bytes[^(count + 1)];

        /// <summary>Returns the method in the end.</summary>
        public string Run(int count)
        {
            strategy.Attach(model);
            for (int step = 0; step < count; step++)
            {
                using DisposeScope scope = NewDisposeScope();
                optimizer.zero_grad();
                (model.call(features) - 1).square().mean().backward();
                strategy.Step(optimizer);
                Clock.Pass(1);
                bytes.Add(group.BytesSent);
                steps.Add($"{strategy.Compression} {ParameterChecksum.Of(model)}");
            }

            return $"{strategy.Compression}";
        }

        public void Dispose()
        {
            strategy.Dispose();
            optimizer.Dispose();
            features.Dispose();
            model.Dispose();
        }
    }

    /// <summary>A clock that goes on by what a rank sends, and by a microsecond with each look at it.</summary>
    private sealed class LineClock(ProcessGroup group) : TimeProvider
    {
        private long counted;
        private double seconds;

        public double SecondsPerByte { get; set; } = Slow;

        public override long TimestampFrequency => 1_000_000_000;

        public void Pass(double time) => seconds += time;

        public override long GetTimestamp()
        {
            long sent = group.BytesSent;
            seconds += 1e-6 + ((sent - counted) * SecondsPerByte);
            counted = sent;
            return (long)(seconds * TimestampFrequency);
        }
    }
}
