// Two towers learn to match pictures with their captions, as in CLIP. Each picture is scored against the captions of all ranks, so the
// number of negatives does not shrink as ranks are added.
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

internal static class Contrastive
{
    private const int Pairs = 1128, TrainingPairs = 1000, PictureWidth = 24, CaptionWidth = 12;

    public static async Task<string> TrainAsync(ProcessGroup group)
    {
        random.manual_seed(1);                   // the same data and model on every rank
        using InMemoryDataset pairs = DrawPairs();
        long[] rows = [.. Enumerable.Range(0, Pairs).Select(static row => (long)row)];
        using InMemoryDataset training = pairs.Subset(rows.AsSpan(..TrainingPairs)), test = pairs.Subset(rows.AsSpan(TrainingPairs..));
        using var model = new Towers();
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        using var strategy = new DataParallel(group);
        var trainer = new Trainer<(Tensor Pictures, Tensor Captions)>(model, optimizer, batch => ComputeLoss(model, batch, group))
        {
            Strategy = strategy,
            BatchSize = 64,
        };
        await trainer.FitAsync(training, epochs: 4);
        EvaluationReport report = await trainer.EvaluateAsync(test);
        return $"loss {report.Loss:0.000}, top match {report.Metrics["match"]:0.000}";
    }

    private static LossSum ComputeLoss(Towers model, (Tensor Pictures, Tensor Captions) batch, ProcessGroup group)
    {
        (Tensor pictures, Tensor captions) = model.call(batch.Pictures, batch.Captions);   // [local rows, 16] each
        Tensor allCaptions = group.AllGatherRows(captions, out long firstRow);             // gradients return to each caption's rank
        Tensor scores = pictures.matmul(allCaptions.t());                                  // [local rows, batch]
        Tensor matches = arange(pictures.shape[0], device: pictures.device) + firstRow;
        return LossSum.CrossEntropy(scores, matches)
            .WithMetric("match", () => (scores.argmax(1).eq(matches).sum().ToDouble(), matches.numel()));
    }

    // A picture and its caption are two noisy views of one subject.
    private static InMemoryDataset DrawPairs()
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor subjects = randn(Pairs, 8);
        return new InMemoryDataset(View(PictureWidth), View(CaptionWidth));

        Tensor View(int width) => subjects.matmul(randn(8, width)) + (0.3 * randn(Pairs, width));
    }

    private sealed class Towers : nn.Module<Tensor, Tensor, (Tensor Pictures, Tensor Captions)>
    {
        private readonly Sequential pictureTower = CreateTower(PictureWidth), captionTower = CreateTower(CaptionWidth);
        private readonly Parameter logScale = new(full(1, 2f));   // the learned inverse temperature

        public Towers()
            : base(nameof(Towers)) => RegisterComponents();

        public override (Tensor Pictures, Tensor Captions) forward(Tensor pictures, Tensor captions) =>
            (logScale.exp() * Normalize(pictureTower.call(pictures)), Normalize(captionTower.call(captions)));

        private static Sequential CreateTower(int inputs) => nn.Sequential(nn.Linear(inputs, 32), nn.GELU(), nn.Linear(32, 16));

        private static Tensor Normalize(Tensor rows) => rows / rows.norm(1, keepdim: true);
    }
}
