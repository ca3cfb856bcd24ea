using Skein.Training.Tests.Sharding;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

[Trait("Device", "Gpu")]
public sealed class ShardedClearingTests
{
    [Theory]
    [InlineData(ZeroStage.Gradients)]
    [InlineData(ZeroStage.Parameters)]
    [Trait("Tier", "Full")]
    public Task A_custom_loop_discards_and_accumulates_passes_on_the_device(ZeroStage stage) =>
        TestDevices.RunAsync(2, new(""), async deviceOf =>
        {
            await ComparedLoop.AssertEqualAsync(new() { Stage = stage }, loop =>
            {
                Device device = deviceOf(loop.Rank);
                Sequential model = loop.Build(() => nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 2)).to(device));
                optim.Optimizer optimizer = loop.Attach(model);
                for (int pass = 0; pass < 6; pass++)
                {
                    model.call(loop.Draw(pass, 8).to(device)).square().mean().backward();
                    if (pass == 0) model.zero_grad();
                    if (pass == 3) optimizer.zero_grad();
                    if (pass % 3 < 2) continue;
                    loop.Step(model, optimizer);
                    model.zero_grad();
                }
            });
            return 0;
        });
}
