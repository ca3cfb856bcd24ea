using Skein.Training;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>Right and wrong ports for the launcher's check.</summary>
internal static class CheckedProgram
{
    /// <summary>A contrastive loss over two noisy and masked views, which is right only if it gathers the ranks' rows.</summary>
    public static void RunContrastive(bool gathers)
    {
        random.manual_seed(1);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(randn(48, 6)), 12);
        using var model = nn.Linear(6, 4);
        using var optimizer = optim.SGD(model.parameters(), 0.01);
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int epoch in loop.Epochs(3))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                Tensor first = model.call(Augment(batch[0]));
                Tensor second = model.call(Augment(batch[0]));
                if (gathers) (first, second) = (loop.Gather(first), loop.Gather(second));
                optimizer.zero_grad();
                nn.functional.cross_entropy(first.matmul(second.T), arange(first.shape[0])).backward();
                optimizer.step();
            }
        }

        static Tensor Augment(Tensor input) => nn.functional.dropout((input + randn_like(input)) * rand_like(input).gt(0.2), 0.1);
    }

    /// <summary>A right port that mixes each sample with a random partner, which is always one of the same rank's.</summary>
    public static void RunMixup()
    {
        random.manual_seed(1);
        Tensor x = randn(96, 6), y = x.matmul(randn(6, 1));
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(x, y), 24);
        using var model = nn.Linear(6, 1);
        using var optimizer = optim.SGD(model.parameters(), 0.01);
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int epoch in loop.Epochs(3))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                long count = batch[0].shape[0];
                Tensor partners = randint(count, [count]), weights = rand(count, 1);
                optimizer.zero_grad();
                Tensor output = model.call(batch[0].lerp(batch[0][partners], weights));
                nn.functional.mse_loss(output, batch[1].lerp(batch[1][partners], weights)).backward();
                optimizer.step();
            }
        }
    }

    /// <summary>A port that opens its log on every rank, as many do, and reads its data by a relative path.</summary>
    /// <param name="reduction">"Mean" for a right port, or "Sum" for a wrong one.</param>
    public static void Run(string reduction)
    {
        using var history = new StreamWriter("history.csv") { AutoFlush = true };
        using (FileStream data = File.OpenRead(Path.Combine("data", "large.bin"))) random.manual_seed(data.Length);
        Tensor x = randn(48, 6), y = x.matmul(randn(6, 1));
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(x, y), 12);
        using var model = nn.Linear(6, 1);
        using var optimizer = optim.SGD(model.parameters(), 0.01);
        // The check must get past training that precedes the loop.
        model.call(x).sum().backward();
        optimizer.zero_grad();
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int epoch in loop.Epochs(3))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                loop.Step(nn.functional.mse_loss(model.call(batch[0]), batch[1], Enum.Parse<nn.Reduction>(reduction)));
            }

            if (loop.IsMain) history.WriteLine(epoch);
        }
    }
}
