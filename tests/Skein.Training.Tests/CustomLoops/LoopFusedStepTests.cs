using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A program's own steps with Skein's optimizers, whose kernels write the weights without LibTorch.</summary>
public sealed class LoopFusedStepTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task The_loop_counts_and_saves_the_steps(bool isMuon)
    {
        kit.Checkpoints = kit.SaveEvery(2);

        await kit.RunAsync(1, options =>
        {
            using var scope = NewDisposeScope();
            using Sequential model = CreateModel();
            using optim.Optimizer optimizer = isMuon ? new Muon(model, 0.01) : new DistributedAdam(model.parameters());
            using var loop = new DistributedLoop(model, optimizer, options: options);
            foreach (int _ in loop.Steps(3)) StepAlone(Loss(model, [Features, Labels]), optimizer);
            return 0;
        });

        IEnumerable<string?> saved = Directory.GetDirectories(Path.Combine(kit.Folder, "checkpoints"), "step-*").Select(Path.GetFileName);
        Assert.Equal(["step-00000002", "step-00000003"], saved.Order());
    }
}
