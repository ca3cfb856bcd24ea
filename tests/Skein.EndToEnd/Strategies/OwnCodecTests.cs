using Skein.Collectives;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Compression;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.EndToEnd;

/// <summary>A codec that is no part of Skein averages gradients. This assembly sees of the library what a program sees.</summary>
public sealed class OwnCodecTests
{
    private const int Steps = 20;

    [Fact]
    public void What_it_loses_is_sent_later_and_with_that_turned_off_is_lost()
    {
        Ranks.Run(2, TransportKind.SharedMemory, static group =>
        {
            // The ranks' mean gradients are 0.35, 0.15 and 2.5, and 1 for the bias. What is left to send is at most a half on each
            // rank, and another in the average.
            (float[] weight, float bias) = Descend(group, errorFeedback: true);
            Assert.All(weight.Zip([0.35f, 0.15f, 2.5f]), static pair => Assert.Equal(Steps * pair.Second, pair.First, 1.01f));
            Assert.Equal(Steps, bias);

            // Rounded before and after the mean, and to even where two are as near.
            (weight, bias) = Descend(group, errorFeedback: false);
            Assert.Equal([0, 0, Steps * 2], weight);
            Assert.Equal(Steps, bias);
        });
    }

    /// <summary>
    /// Returns how far steps with rate 1 have gone down a slope that is the same everywhere, and another one on each rank.
    /// </summary>
    private static (float[] Weight, float Bias) Descend(ProcessGroup group, bool errorFeedback)
    {
        var whole = new CompressionSpec("whole", static _ => new WholeNumbers(), errorFeedback);
        var options = new CompressionOptions { Rules = new CompressionRules(whole, ("bias", CompressionSpec.None)) };
        using DisposeScope scope = NewDisposeScope();
        using Linear model = nn.Linear(3, 1);
        using var strategy = new DataParallel(group, new DataParallelOptions { Compression = options });
        using var optimizer = optim.SGD(model.parameters(), 1);
        nn.init.zeros_(model.weight);
        nn.init.zeros_(model.bias);
        strategy.Attach(model);
        Tensor slope = tensor(group.Rank == 0 ? [0.4f, 0.2f, 2] : new[] { 0.3f, 0.1f, 3 });
        for (int step = 0; step < Steps; step++)
        {
            optimizer.zero_grad();
            model.call(slope).sum().backward();
            strategy.Step(optimizer);
        }

        return ([.. model.weight.neg().data<float>()], -model.bias!.item<float>());
    }

    /// <summary>Sends the nearest whole numbers, one byte each.</summary>
    private sealed class WholeNumbers : Codec
    {
        public override int MaxEncodedLength(int count) => count;

        public override void Add(ReadOnlySpan<byte> payload, Span<float> sum)
        {
            if (payload.Length != sum.Length) throw new InvalidDataException($"{payload.Length} bytes for {sum.Length} values");
            for (int i = 0; i < sum.Length; i++) sum[i] += (sbyte)payload[i];
        }

        protected override int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload)
        {
            for (int i = 0; i < values.Length; i++) payload[i] = (byte)(sbyte)Math.Clamp(MathF.Round(values[i]), -127, 127);
            return values.Length;
        }
    }
}
