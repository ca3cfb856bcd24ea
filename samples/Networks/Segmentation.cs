// A U-Net marks the lesion in noisy scans. Its batch norm and its Dice loss both cover the whole batch, over all ranks.
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

internal static class Segmentation
{
    private const int Side = 16;

    public static async Task<string> TrainAsync(ProcessGroup group)
    {
        random.manual_seed(1);                   // the same data and model on every rank
        using InMemoryDataset training = DrawScans(130), test = DrawScans(32);
        using var model = new UNet(channels: 4);
        SyncBatchNorm.Convert(model, group);     // else each rank would normalize by its own scans
        using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
        using var strategy = new DataParallel(group);
        var trainer = new Trainer(model, optimizer, (logits, masks) => ComputeLoss(logits, masks, group))
        {
            Strategy = strategy,
            BatchSize = 16,
        };
        await trainer.FitAsync(training, epochs: 4);
        EvaluationReport report = await trainer.EvaluateAsync(test);
        return $"loss {report.Loss:0.000}, Dice {report.Metrics["dice"]:0.000}";
    }

    private static LossSum ComputeLoss(Tensor logits, Tensor masks, ProcessGroup group)
    {
        Tensor sums = SumOverlap(logits.sigmoid(), masks);
        group.AllReduce(sums);                   // differentiable, so each rank's scans get their gradient
        Tensor loss = nn.functional.binary_cross_entropy_with_logits(logits, masks) + 1 - (sums[0] / sums[1]);
        return LossSum.OfMean(loss, masks.shape[0]).WithMetric("dice", () =>
        {
            Tensor pixels = SumOverlap(logits.gt(0).to(float32), masks);
            return (pixels[0].ToDouble(), pixels[1].ToDouble());
        });
    }

    // The numerator and the denominator of the Dice coefficient.
    private static Tensor SumOverlap(Tensor marked, Tensor masks) => stack([2 * (marked * masks).sum(), marked.sum() + masks.sum()]);

    private static InMemoryDataset DrawScans(int count)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor across = arange(Side).view(1, Side) - (Side * rand(count, 1, 1, 1));
        Tensor down = arange(Side).view(Side, 1) - (Side * rand(count, 1, 1, 1));
        Tensor radius = 2 + (3 * rand(count, 1, 1, 1));
        Tensor masks = (across.square() + down.square()).lt(radius.square()).to(float32);   // [count, 1, side, side]
        return new InMemoryDataset(masks + (0.5 * randn_like(masks)), masks);
    }

    private sealed class UNet : nn.Module<Tensor, Tensor>
    {
        private readonly Sequential encoder, bottom, decoder;
        private readonly ConvTranspose2d enlarge;
        private readonly Conv2d head;

        public UNet(int channels)
            : base(nameof(UNet))
        {
            encoder = Convolve(1, channels);
            bottom = Convolve(channels, 2 * channels);
            enlarge = nn.ConvTranspose2d(2 * channels, channels, 2, stride: 2);
            decoder = Convolve(2 * channels, channels);
            head = nn.Conv2d(channels, 1, 1);
            RegisterComponents();
        }

        public override Tensor forward(Tensor scans)
        {
            Tensor fine = encoder.call(scans);                                // [n, channels, side, side]
            Tensor coarse = bottom.call(nn.functional.avg_pool2d(fine, 2));   // [n, 2 channels, side / 2, side / 2]
            return head.call(decoder.call(cat([fine, enlarge.call(coarse)], 1)));
        }

        private static Sequential Convolve(int inputs, int outputs) =>
            nn.Sequential(nn.Conv2d(inputs, outputs, 3, padding: 1, bias: false), nn.BatchNorm2d(outputs), nn.SiLU());
    }
}
