using Skein.Training.Models;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Under ZeRO stage 3, a <see cref="DistributedLoop"/> gathers a large model block by block, unless that would break it.</summary>
public sealed class LoopBlockTests : IDisposable
{
    private const int Width = 768;
    private const int Steps = 2;

    private readonly LoopKit kit = new() { Zero = 3 };

    public void Dispose() => kit.Dispose();

    [Fact]
    public Task A_loop_that_only_calls_the_model_frees_each_block() => CheckAsync(hasPenalty: false, freesBlocks: true, options =>
    {
        using var model = new Tower();
        Assert.True(model.parameters().Sum(static parameter => parameter.numel()) > 0);
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps))
        {
            model.train();
            loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).square().mean());
        }

        return Finish(loop, model.HasFreedBlock);
    });

    [Fact]
    public Task A_penalty_in_the_loop_still_trains() => CheckAsync(hasPenalty: true, freesBlocks: false, options =>
    {
        using var model = new Tower();
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps))
        {
            loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).square().mean() + Penalize(model.First.weight));
        }

        return Finish(loop, model.HasFreedBlock);
    });

    [Fact]
    public Task A_penalty_on_a_weight_from_before_the_loop_still_trains() => CheckAsync(hasPenalty: true, freesBlocks: false, options =>
    {
        using var model = new Tower();
        Tensor weight = model.First.weight;
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps))
        {
            loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).square().mean() + Penalize(weight));
        }

        return Finish(loop, model.HasFreedBlock);
    });

    [Fact]
    public Task A_penalty_in_a_callback_still_trains() => CheckAsync(hasPenalty: true, freesBlocks: false, options =>
    {
        using var model = new Tower();
        var penalty = new Func<Tensor>(() => Penalize(model.First.weight));
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps))
        {
            loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).square().mean() + penalty());
        }

        return Finish(loop, model.HasFreedBlock);
    });

    [Fact]
    public Task A_penalty_on_a_list_of_tensors_still_trains() => CheckAsync(hasPenalty: true, freesBlocks: false, options =>
    {
        using var model = new Tower();
        List<Tensor> weights = [];
        foreach ((string name, Parameter parameter) in model.named_parameters())
        {
            bool isWeight = name.EndsWith("weight", StringComparison.Ordinal) && !name.Contains("norm", StringComparison.Ordinal);
            if (isWeight && parameter.requires_grad && parameter.dim() > 1) weights.Add(parameter);
        }

        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps))
        {
            loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).square().mean() + Penalize(weights[0]));
        }

        return Finish(loop, model.HasFreedBlock);
    });

    [Fact]
    public Task A_penalty_in_a_loss_module_still_trains() => CheckAsync(hasPenalty: true, freesBlocks: false, options =>
    {
        using var model = new Tower();
        using var criterion = new PenalizedLoss(model.parameters());
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps)) loop.Step(criterion.call(model.call(loop.Batch(static () => Features, dimension: 0))));
        return Finish(loop, model.HasFreedBlock);
    });

    [Fact]
    public Task A_model_that_bypasses_its_blocks_still_trains() => CheckAsync(hasPenalty: false, freesBlocks: false, options =>
    {
        using var model = new BypassingTower();
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
        foreach (int _ in loop.Steps(Steps)) loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).square().mean());
        return Finish(loop, model.HasFreedBlock);
    });

    private static Tensor Penalize(Tensor weight) => weight.square().sum();

    private bool Finish(DistributedLoop loop, bool hasFreedBlock)
    {
        loop.Save(Path.Combine(kit.Folder, "model.bin"));
        return hasFreedBlock;
    }

    private async Task CheckAsync(bool hasPenalty, bool freesBlocks, Func<DistributedLoopOptions, bool> program)
    {
        bool[] haveFreed = await kit.RunAsync(2, program);

        using var plain = new Tower();
        using var optimizer = optim.SGD(plain.parameters(), 0.1);
        for (int step = 0; step < Steps; step++)
        {
            Tensor loss = plain.call(Features).square().mean();
            StepAlone(hasPenalty ? loss + Penalize(plain.First.weight) : loss, optimizer);
        }

        using nn.Module saved = new Tower().load(Path.Combine(kit.Folder, "model.bin"));
        Assert.Equal([freesBlocks, freesBlocks], haveFreed);
        Assert.All(plain.parameters().Zip(saved.parameters()), static pair => Assert.True(pair.First.allclose(pair.Second, atol: 1e-6)));
    }

    private class Tower : nn.Module<Tensor, Tensor>
    {
        public Tower()
            : base(nameof(Tower))
        {
            register_module("blocks", Blocks);
            Initialize(this);
            using var noGradient = no_grad();
            foreach (Parameter parameter in parameters()) parameter.mul_(0.05);
            Tensor weight = First.weight;
            Blocks[^1].register_forward_pre_hook(_ => HasFreedBlock |= MissingWeights.IsSharded(weight));
        }

        public Linear First => Blocks[0];

        /// <summary>Whether the first block had no weights when the last one was called.</summary>
        public bool HasFreedBlock { get; private set; }

        protected ModuleList<Linear> Blocks { get; } = new([.. Enumerable.Range(0, 4).Select(static _ => nn.Linear(Width, Width))]);

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = input.repeat(1, Width / 4);
            foreach (Linear block in Blocks) hidden = block.call(hidden).tanh();
            return hidden;
        }
    }

    private sealed class PenalizedLoss(IEnumerable<Parameter> weights) : nn.Module<Tensor, Tensor>(nameof(PenalizedLoss))
    {
        public override Tensor forward(Tensor input) => input.square().mean() + Penalize(weights.First());
    }

    private sealed class BypassingTower : Tower
    {
        public override Tensor forward(Tensor input)
        {
            Tensor hidden = nn.functional.linear(input.repeat(1, Width / 4), First.weight, First.bias).tanh();
            foreach (Linear block in Blocks.Skip(1)) hidden = block.forward(hidden).tanh();
            return hidden;
        }
    }
}
