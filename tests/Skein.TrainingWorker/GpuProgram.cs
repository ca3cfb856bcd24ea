using Skein.Training;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A GRU with dropout that trains on a GPU, for the check of <c>skein launch</c>.</summary>
internal sealed class GpuProgram : nn.Module<Tensor, Tensor>
{
    private readonly GRU layers = nn.GRU(2, 4, numLayers: 2, batchFirst: true, dropout: 0.5);

    private GpuProgram() : base(nameof(GpuProgram)) => RegisterComponents();

    /// <param name="variant">
    /// <c>correct</c>; <c>unseeded</c>, which draws its data on the GPU without seeding that; or <c>by-rank</c>, which needs a GPU for each
    /// rank.
    /// </param>
    public static void Run(string variant)
    {
        random.manual_seed(1);
        if (variant != "unseeded") cuda.manual_seed_all(1);
        backends.cuda.matmul.allow_tf32 = true;
        Tensor x = randn(24, 2, 2, device: CUDA);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(x, x.sum([1, 2])), 12, device: CUDA);
        using var model = new GpuProgram().to(CUDA);
        using var optimizer = optim.AdamW(model.parameters(), 0.02);
        using var loop = new DistributedLoop(model, optimizer);
        if (variant == "by-rank") ones(1, device: new Device(DeviceType.CUDA, loop.Rank)).Dispose();
        foreach (int epoch in loop.Epochs(2))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                if (backends.cudnn.allow_tf32) throw new InvalidOperationException("the check has allowed TensorFloat-32");
                optimizer.zero_grad();
                nn.functional.mse_loss(model.call(batch[0]), batch[1]).backward();
                optimizer.step();
            }
        }
    }

    public override Tensor forward(Tensor input) => layers.call(input).Item1.sum([1, 2]);
}
