using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

[Trait("Tier", "Full")]
public sealed class PushCompressionTests
{
    [Theory]
    [InlineData("fp16", 0.51, 1e-3)]
    [InlineData("bf16", 0.51, 1e-2)]
    [InlineData("int8", 0.27, 1e-5)]
    [InlineData("topk:0.02", 0.02, 1e-5)]
    [InlineData("randomk:0.1", 0.11, 1e-5)]
    [InlineData("signsgd", 0.04, 1e-5)]
    public async Task What_was_pushed_and_what_was_kept_add_up_to_the_gradients(string method, double part, double error)
    {
        const int Steps = 5;
        const double Rate = 0.5;
        await using TestServers servers = await TestServers.StartAsync(new JobSettings
        {
            Servers = 2,
            Workers = 1,
            Compression = method,
            Optimizer = ServerOptimizerOptions.Parse("sgd"),
            TimeoutSeconds = 60,
        });
        using ParameterServerStrategy strategy = await ParameterServerStrategy.JoinAsync(servers.Options(0));
        using var scope = NewDisposeScope();
        random.manual_seed(1);
        // On both servers, with a gradient that does not depend on it.
        TorchSharp.Modules.Linear model = nn.Linear(300, 400, hasBias: false);
        Tensor input = randn(4, 300), factors = randn(4, 400);
        Tensor expected = model.weight!.detach() - (Steps * Rate * factors.t().mm(input));
        using var optimizer = optim.SGD(model.parameters(), Rate);
        strategy.Attach(model);
        long before = strategy.BytesSent;
        for (int step = 0; step < Steps; step++)
        {
            optimizer.zero_grad();
            (model.call(input) * factors).sum().backward();
            strategy.Step(optimizer);
        }

        Assert.InRange((strategy.BytesSent - before) / (Steps * 4.0 * 300 * 400), 0, part);
        Tensor actual = model.weight!.detach();
        foreach (StateTensor kept in strategy.State(model).Where(static one => one.Kind == "compression.residual"))
        {
            actual -= Rate * kept.Value.reshape(400, 300);
        }

        // Of values of up to 40.
        Assert.InRange((actual - expected).abs().max().item<float>(), 0, 40 * error);
    }
}
