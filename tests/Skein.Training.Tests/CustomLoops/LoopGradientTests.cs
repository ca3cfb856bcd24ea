using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> delivers every gradient that one process would, or names the one that it loses.</summary>
public sealed class LoopGradientTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    // The three ranks have 3, 3 and 2 samples of a batch, and 1, 0 and 0 of the last one.
    [Theory]
    [InlineData("dice", 0, false)]
    [InlineData("contrastive", 0, true)]
    [InlineData("contrastive", 3, false)]
    [InlineData("accumulated", 2, false)]
    [InlineData("mixed", 0, false)]
    public async Task A_loss_over_gathered_rows_trains_like_one_process(string kind, int zero, bool isOnNetwork)
    {
        using Sequential expected = CreateModel();
        using var alone = optim.SGD(expected.parameters(), 0.05);
        float[] losses = [.. CreateLoader().Select(batch => StepAlone(ComputeLoss(expected, batch, static rows => rows), alone))];

        (kit.Zero, kit.IsOnNetwork) = (zero, isOnNetwork);
        (float[] Losses, float[] Values)[] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            List<float> own = [];
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
            {
                Tensor loss = ComputeLoss(model, batch, loop.Gather);
                if (kind == "accumulated") loop.Backward(loss);
                float stepped = loop.Step(kind == "accumulated" ? null : loss);
                own.Add(kind == "accumulated" ? loss.ToSingle() : stepped);
            }

            return (own.ToArray(), kit.SaveValues(loop, CreateModel()));
        });

        AssertClose(ValuesOf(expected), ranks[0].Values);
        Assert.All(ranks, rank => AssertClose(losses, rank.Losses));
        Assert.Empty(kit.Warnings);

        Tensor ComputeLoss(Sequential model, IList<Tensor> batch, Func<Tensor, Tensor> gather)
        {
            Tensor local = model.call(batch[0]);
            Tensor outputs = gather(local).sigmoid();
            Tensor labels = gather(batch[1]);
            if (kind == "contrastive") return nn.functional.cross_entropy(outputs.mm(labels.t()), arange(outputs.shape[0]));
            Tensor dice = 1 - (2 * (outputs * labels).sum() / (outputs.sum() + labels.sum()));
            return kind == "mixed" ? dice + local.square().mean() : dice;
        }
    }

    [Theory]
    [InlineData(false, "call loop.Gather(rows)")]
    [InlineData(true, "call Step with weight: 0")]
    public async Task A_gathered_loss_that_cannot_train_fails_on_every_rank_with_the_remedy(bool gradient, string remedy)
    {
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return Assert.Throws<InvalidOperationException>(() =>
            {
                foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader()).Index())
                {
                    Tensor loss = loop.Gather(model.call(batch[0]), gradient).sum();
                    if (loop.IsMain || !gradient || index == 0) loop.Step(loss);
                }
            }).Message;
        });

        Assert.All(errors, error => Assert.Contains(remedy, error));
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(0, true)]
    [InlineData(2, true)]
    [InlineData(3, false)]
    [InlineData(3, true)]
    public async Task Two_optimizers_that_step_in_turn_both_apply_one_loss(int zero, bool isOneModel)
    {
        using Sequential expected = CreateModel();
        using var alone = optim.Adam(expected.parameters(), 0.01);
        foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(expected, batch), alone);

        kit.Zero = zero;
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            nn.Module encoder = LayerOf(model, 0), decoder = LayerOf(model, 3);
            using var ofEncoder = optim.Adam(encoder.parameters(), 0.01);
            using var ofDecoder = optim.Adam(decoder.parameters(), 0.01);
            using var loop = new DistributedLoop(isOneModel ? model : encoder, ofEncoder, null, options);
            loop.Add(isOneModel ? model : decoder, ofDecoder);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
            {
                loop.Step(Loss(model, batch), optimizer: ofEncoder);
                loop.Step(optimizer: ofDecoder);
            }

            using (no_grad()) return model.call(Features).data<float>().ToArray();
        });

        AssertClose(expected.call(Features).data<float>(), values[0]);
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task An_optimizer_that_never_applies_its_gradients_is_named()
    {
        await kit.RunAsync(1, options =>
        {
            using Sequential model = CreateModel();
            using var ofEncoder = optim.SGD(LayerOf(model, 0).parameters(), 0.01);
            using var loop = new DistributedLoop(model, ofEncoder, null, options);
            loop.Add(model, optim.SGD(LayerOf(model, 3).parameters(), 0.01));
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch), optimizer: ofEncoder);
            return 0;
        });

        Assert.Contains("the optimizer of '3.weight'", Assert.Single(kit.Warnings));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task Two_losses_that_step_all_optimizers_are_refused_only_if_one_reaches_the_others_model(bool isGan)
    {
        Exception? error = await Record.ExceptionAsync(() => kit.RunAsync(1, options =>
        {
            using Sequential generator = CreateModel();
            using Linear critic = Initialize(nn.Linear(1, 1));
            using var loop = new DistributedLoop(generator, optim.SGD(generator.parameters(), 0.01), null, options);
            loop.Add(critic, optim.SGD(critic.parameters(), 0.01));
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
            {
                Tensor fake = generator.call(batch[0]);
                loop.Step(critic.call(fake.detach()).mean());
                loop.Step((isGan ? -critic.call(fake) : fake).mean());
            }

            return 0;
        }));

        if (isGan) Assert.Contains("optimizer: generatorOptimizer", Assert.IsType<NotSupportedException>(error).Message);
        else Assert.Null(error);
    }

    [Fact]
    public async Task A_branch_that_trains_without_the_loop_is_no_leftover()
    {
        float[] expected = Train(null);
        float[][] values = await kit.RunAsync(2, Train);

        AssertClose(expected, values[0]);
        Assert.Empty(kit.Warnings);

        static float[] Train(DistributedLoopOptions? options)
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using DistributedLoop? loop = options is null ? null : new(model, optimizer, null, options);
            foreach (IList<Tensor> batch in loop?.Batches(CreateLoader()) ?? CreateLoader())
            {
                loop?.Step(Loss(model, batch), maxNorm: 0.1);
                if (loop is not null) continue;
                optimizer.zero_grad();
                Loss(model, batch).backward();
                nn.utils.clip_grad_norm_(model.parameters(), 0.1);
                optimizer.step();
            }

            return ValuesOf(model);
        }
    }

    [Theory]
    [InlineData(0)]
    [InlineData(3)]
    public async Task Save_writes_a_registered_module(int zero)
    {
        kit.Zero = zero;
        string path = Path.Combine(kit.Folder, "ema.bin");
        await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel(), ema = Initialize(CreateModel(), phase: 7);
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            loop.ExtraState.Register("ema", ema);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            if (loop.IsMain) loop.Save(path, ema);
            return 0;
        });

        Assert.Equal(ValuesOf(Initialize(CreateModel(), phase: 7)), ValuesOf(CreateModel().load(path)));
    }

    [Fact]
    public async Task Save_writes_a_part_of_a_model()
    {
        string path = Path.Combine(kit.Folder, "layer.bin");
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            loop.Save(path, LayerOf(model, 3));
            return ValuesOf(LayerOf(model, 3));
        });

        Assert.Equal(values[0], ValuesOf(nn.Linear(6, 1).load(path)));
    }

    private static nn.Module LayerOf(Sequential model, int index) => model.children().ElementAt(index);
}
