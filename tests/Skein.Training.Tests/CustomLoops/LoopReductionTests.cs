using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The sums, means and gathers of a <see cref="DistributedLoop"/> give the values and gradients of one process.</summary>
public sealed class LoopReductionTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    // The three ranks have 3, 3 and 2 samples of a batch, and 1, 0 and 0 of the last one.
    [Theory]
    [InlineData("summed", false, false)]
    [InlineData("summed", true, true)]
    [InlineData("masked", false, true)]
    [InlineData("masked", true, false)]
    [InlineData("masked", true, true)]
    [InlineData("batch-norm", false, false)]
    [InlineData("batch-norm", true, true)]
    [InlineData("constant", false, false)]
    [InlineData("constant", true, false)]
    [InlineData("centered", true, false)]
    [InlineData("variance", false, true)]
    [InlineData("variance", true, true)]
    public async Task A_loss_over_combined_tensors_trains_like_one_process(string kind, bool stepsItself, bool isOnNetwork)
    {
        float[] expected = Train(kind, stepsItself: true, options: null);

        kit.IsOnNetwork = isOnNetwork;
        float[][] ranks = await kit.RunAsync(3, options => Train(kind, stepsItself, options));

        Assert.All(ranks, rank => AssertClose(expected, rank));
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData("summed", 3)]
    [InlineData("masked", 2)]
    [InlineData("clamped", 3)]
    public async Task A_sharded_model_gets_the_gradient_of_a_combined_loss(string kind, int zero)
    {
        float[] expected = Train(kind, stepsItself: true, options: null);

        kit.Zero = zero;
        float[][] ranks = await kit.RunAsync(3, options => Train(kind, stepsItself: false, options));

        AssertClose(expected, ranks[0]);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public async Task An_elastic_job_repeats_a_step_whose_combined_loss_has_lost_a_rank(bool stepsItself)
    {
        float[] expected = Train("summed", stepsItself: true, options: null)[4..];

        kit.Elastic = new(2, 3);
        float[][] ranks = await kit.RunAsync(3, options => Train("summed", stepsItself, options, dies: options.Group!.Rank == 2));

        Assert.All(ranks, rank => AssertClose(expected, rank[^expected.Length..]));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_rank_may_skip_a_step_after_it_has_gathered_a_metric(bool isOnNetwork)
    {
        using Sequential expected = CreateModel();
        using var alone = optim.SGD(expected.parameters(), 0.05);
        for (int step = 0; step < 3; step++) StepAlone(Loss(expected, [Features[..4], Labels[..4]]), alone);

        kit.IsOnNetwork = isOnNetwork;
        float[][] ranks = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int step in loop.Steps(3))
            {
                (Tensor x, Tensor y) = loop.Batch(static () => (Features[..8], Labels[..8]), dimension: 0);
                Tensor outputs = model.call(x);
                Assert.Equal([8, 1], loop.Gather(outputs).shape);
                if (loop.Rank == 0) loop.Step(nn.functional.mse_loss(outputs, y));
            }

            return ValuesOf(model);
        });

        Assert.All(ranks, rank => AssertClose(ValuesOf(expected), rank));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task Numbers_and_tensors_keep_their_types()
    {
        await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            Assert.Equal<object>([6.0, 8.0, 1.0, 3.0], [loop.Sum(3), loop.Sum(4L), loop.Sum(0.5f), loop.Mean(3)]);
            Assert.Equal(7, loop.Sum(tensor(3 + loop.Rank)).item<long>());
            Assert.Equal(0.75f, loop.Mean(tensor(loop.Rank), weight: 1 + (2 * loop.Rank)).item<float>());
            return Assert.Throws<ArgumentException>(() => loop.Sum(ones(2)));
        });
    }

    // The first pass has a last batch of one sample, which gives two ranks a dummy if the model is sharded.
    [Theory]
    [InlineData(1, 0)]
    [InlineData(4, 0)]
    [InlineData(4, 3)]
    public async Task Rows_of_a_whole_pass_are_gathered_in_the_order_of_the_data(int rowsPerSample, int zero)
    {
        kit.Zero = zero;
        (float[] First, float[] Second)[] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            Tensor first = Collect(loop.Batches(CreateLoader()));
            Tensor second = Collect(loop.Batches(Features[..14].split(7).Select(static rows => new[] { rows }), dimension: 0));
            return (loop.Gather(first).data<float>().ToArray(), loop.Gather(second).data<float>().ToArray());
        });

        Assert.All(ranks, static rank => Assert.Equal(Features.data<float>(), rank.First));
        Assert.All(ranks, static rank => Assert.Equal(Features[..14].data<float>(), rank.Second));
        Assert.Empty(kit.Lines);

        Tensor Collect(IEnumerable<IList<Tensor>> batches) =>
            cat([.. batches.Select(batch => batch[0].reshape(-1, 4 / rowsPerSample).clone())]);
    }

    /// <summary>Returns the loss of each step, and then the weights. Without options, it trains without Skein.</summary>
    private float[] Train(string kind, bool stepsItself, DistributedLoopOptions? options, bool dies = false)
    {
        bool hasBatchNorm = kind == "batch-norm";
        using Sequential model = CreateModel(hasBatchNorm);
        using var optimizer = optim.SGD(model.parameters(), 0.01);
        using DistributedLoop? loop = options is null ? null : new(model, optimizer, null, options);
        // No sample of the second rank's part has a target. Batch norm and a variance need more than one sample.
        Tensor mask = (arange(Samples) % BatchSize / 3).floor().ne(1).to(float32).unsqueeze(1);
        var data = utils.data.TensorDataset(Features, Labels, mask);
        var loader = utils.data.DataLoader(data, BatchSize, drop_last: hasBatchNorm || kind == "variance");
        List<float> losses = [];
        foreach (IList<Tensor> batch in loop?.Batches(loader) ?? loader)
        {
            Tensor loss = ComputeLoss(kind, model.call(batch[0]), batch[1], batch[2], loop);
            if (dies && losses.Count == 1) throw new ThreadJob.Death();
            losses.Add(stepsItself ? StepAlone(loss, optimizer) : loop!.Step(loss));
        }

        return [.. losses, .. kit.Zero == 3 ? kit.SaveValues(loop!, CreateModel()) : ValuesOf(model)];
    }

    private static Tensor ComputeLoss(string kind, Tensor outputs, Tensor labels, Tensor mask, DistributedLoop? loop)
    {
        Tensor errors = (outputs - labels).square();
        double targets = mask.sum().ToDouble();
        return kind switch
        {
            "summed" => loop?.Sum(errors.sum()) ?? errors.sum(),
            "constant" => Mean(targets == 0 ? tensor(0f) : (errors * mask).sum() / targets, targets),
            "centered" => Mean((outputs - Mean(outputs.mean(), null) - labels).square().mean(), null),
            "variance" => Mean(errors.mean(), null) + (loop?.Gather(outputs) ?? outputs).var(),
            "masked" => Mean((errors * mask).sum() / mask.sum(), targets),
            _ => Mean((errors * mask).sum() / mask.sum().clamp_min(1), targets),
        };

        Tensor Mean(Tensor value, double? weight) => loop?.Mean(value, weight) ?? value;
    }
}
