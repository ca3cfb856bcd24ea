using System.Runtime.CompilerServices;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>Uses TorchSharp while another thread forces garbage collections.</summary>
internal static class ForcedCollections
{
    /// <summary>fits COUNT: prints the checksum of every fit from one seed.</summary>
    public static async Task FitAsync(ProcessGroup group, int fits)
    {
        using var data = new InMemoryDataset(randn(64, 8), randint(0, 2, [64]));
        StartCollecting();
        for (int fit = 0; fit < fits; fit++)
        {
            random.manual_seed(1);
            using var model = nn.Sequential(nn.Linear(8, 16), nn.ReLU(), nn.Linear(16, 2));
            using var strategy = new DataParallel(group);
            var trainer = new Trainer(
                model, static parameters => optim.AdamW(parameters, 0.01), static (output, labels) =>
                    nn.functional.cross_entropy((output * 0.5) + output, labels))
            {
                Strategy = strategy,
                BatchSize = 16,
            };
            await trainer.FitAsync(data, epochs: 2);
            Console.WriteLine($"checksum {ParameterChecksum.Of(model)}");
        }
    }

    /// <summary>operators COUNT: prints the results of operators whose operands nothing holds, not even a dispose scope.</summary>
    public static void RunOperators(int rounds)
    {
        StartCollecting();
        for (int round = 0; round < rounds; round++)
        {
            double scalars = ones(4096).mul(3).add(ones(4096), alpha: 2).sum().ToDouble();
            double tensors = ones(64, 64).matmul(ones(64, 64)).sum().item<float>();
            double vector = linalg.vector_norm(ones(4096), 1).ToDouble(), matrix = linalg.matrix_norm(ones(64, 64), 1.0).ToDouble();
            bool generator = rand([4096], generator: new Generator(7)).equal(rand([4096], generator: new Generator(7))).all().ToBoolean();
            Console.WriteLine($"results {scalars} {tensors} {vector} {matrix} {generator}");
        }
    }

    /// <summary>backward: prints whether a tensor survives a collection in the middle of its own native call.</summary>
    public static void CollectDuringBackward()
    {
        Loss().backward();

        [MethodImpl(MethodImplOptions.NoInlining)]
        static Tensor Loss()
        {
            Tensor loss = Collecting.apply(ones(2, requires_grad: true)).sum();
            Collecting.Watched.SetTarget(loss);
            return loss;
        }
    }

    private static void StartCollecting()
    {
        new Thread(Collect) { IsBackground = true }.Start();

        static void Collect()
        {
            while (true)
            {
                GC.Collect(0);
                GC.WaitForPendingFinalizers();
                // Leaves the other threads time to reach their next native call.
                Thread.SpinWait(5000);
            }
        }
    }

    private sealed class Collecting : autograd.SingleTensorFunction<Collecting>
    {
        public static WeakReference<Tensor> Watched { get; } = new(null!);

        public override string Name => nameof(Collecting);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars) => ((Tensor)vars[0]).clone();

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            GC.Collect();
            Console.WriteLine($"alive {Watched.TryGetTarget(out _)}");
            return [grad_output.clone()];
        }
    }
}
