using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Gradients;

public class ParameterChecksumTests
{
    [Fact]
    public void It_is_the_hash_of_the_parameters_as_float32()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        byte[] bytes = [.. MemoryMarshal.AsBytes(Models.Parameters(model).AsSpan())];
        using var strategy = new SingleProcess();
        strategy.Attach(model);
        Assert.Equal(Convert.ToHexStringLower(SHA256.HashData(bytes)), ParameterChecksum.Agree(strategy, model));
    }

    [Fact]
    public async Task Every_rank_hears_whose_parameters_differ()
    {
        string[] messages = await RankThreads.Run(3, static group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new DataParallel(group);
            strategy.Attach(model);
            using (no_grad())
            {
                if (group.Rank == 2) model.parameters().Last().add_(1);
            }

            return Assert.Throws<InvalidOperationException>(() => ParameterChecksum.Agree(strategy, model)).Message;
        });
        Assert.Equal("after training the parameters of rank 0 differ from those of rank 2", messages[0]);
        Assert.Equal("after training the parameters of rank 2 differ from those of rank 0, 1", messages[2]);
    }
}
