using Skein.Training;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>The program of a federation's site, which trains on its own rows with full batches, and saves its model.</summary>
internal static class SiteProgram
{
    private const int Epochs = 3;

    private static readonly int[] Cuts = [0, 10, 30, 60];

    /// <param name="mode">
    /// <c>train</c>; <c>wait</c>, which hangs in its second epoch; <c>start</c>, which saves the initial weights; or <c>pooled</c>, which
    /// trains on the rows of all sites without Skein.
    /// </param>
    /// <param name="site">The site, from 0 to 2.</param>
    /// <param name="file">The file for the model.</param>
    public static void Run(string mode, int site, string file)
    {
        random.manual_seed(1);
        using DisposeScope scope = NewDisposeScope();
        Tensor x = randn(Cuts[^1], 4);
        Tensor y = x.square().sum(1, keepdim: true) / 4;
        using Sequential model = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 1));
        using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.5);
        if (mode == "pooled")
        {
            for (int epoch = 0; epoch < Epochs; epoch++)
            {
                optimizer.zero_grad();
                nn.functional.mse_loss(model.call(x), y).backward();
                optimizer.step();
            }

            model.save(file);
            return;
        }

        Range rows = Cuts[site]..Cuts[site + 1];
        using var data = utils.data.TensorDataset(x[rows], y[rows]);
        using var loader = utils.data.DataLoader(data, batchSize: 100, disposeDataset: false);
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int epoch in loop.Epochs(mode == "start" ? 0 : Epochs))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader)) loop.Step(nn.functional.mse_loss(model.call(batch[0]), batch[1]));
            Console.WriteLine($"epoch {epoch}");
            if (mode == "wait" && epoch == 1) Task.Delay(Timeout.Infinite).Wait();
        }

        loop.Save(file);
    }
}
