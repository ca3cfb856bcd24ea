using System.Numerics.Tensors;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Federated.Clients;
using Skein.Federated.Privacy;
using Skein.Training.Data;
using Skein.Workloads.Tables;
using static TorchSharp.torch;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated.Tests.Privacy;

/// <summary>The clipped sums of a table's models in one pass, against a pass for each row or group.</summary>
public sealed class BatchedClippingTests : IDisposable
{
    private const int Rows = 300;

    private static readonly string[] Words = ["cough", "fever", "mild", "no", "pain", "rash", "since", "today"];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-clipping-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("mlp", "sick", false)]
    [InlineData("mlp", "cost", true)]
    [InlineData("linear", "sick", true)]
    [InlineData("linear", "cost", false)]
    public void The_sum_is_that_of_a_pass_for_each_unit(string name, string target, bool hasTokens)
    {
        using Subject subject = Create(name, target, hasTokens);
        List<long[]> rows = ListUnits(Enumerable.Repeat(1, hasTokens ? 20 : Rows));
        List<long[]> groups = ListUnits([1, 2, 5, 12, 40, 3]);

        foreach (double clip in (double[])[0.01, 1, 100])
        {
            AssertSameSum(subject, clip == 1 ? rows : rows[..8], clip, passes: clip == 1 && !hasTokens ? 2 : 1);
            AssertSameSum(subject, groups, clip, passes: 2);
        }

        AssertSameSum(subject, [], clip: 1, passes: 0);
    }

    [Theory]
    [InlineData(3f)]
    [InlineData(1e9f)]
    [InlineData(1e30f)]
    [InlineData(float.PositiveInfinity)]
    [InlineData(float.NaN)]
    public void One_more_unit_moves_the_sum_by_at_most_the_clipping_norm(float value)
    {
        const double Clip = 0.01;
        using Subject subject = Create("mlp", "sick", hasTokens: false);
        using (NewDisposeScope()) subject.Data.Features.narrow(0, 0, 3).select(1, 0).fill_(value);
        List<long[]> others = ListUnits([3, 1, 1, 2, 1])[1..];
        float[] without = subject.Sum(others, Clip, inBatches: true);

        foreach (long[] unit in (long[][])[[0], [0, 1, 2]])
        {
            float change = TensorPrimitives.Distance(subject.Sum([unit, .. others], Clip, inBatches: true), without);

            // The others' float32 gradients round differently in another batch.
            Assert.InRange(change, value < 10 ? 0.999 * Clip : 0, (1 + 1e-5) * Clip);
        }
    }

    [Fact]
    public void A_gradient_whose_square_underflows_is_still_clipped()
    {
        const double Clip = 1e-12;
        using Subject subject = Create("linear", "cost", hasTokens: false, static (output, _) => output.mean() * 1e-23f);
        using (NewDisposeScope()) subject.Data.Features.select(1, 0).fill_(9e11f);

        float[] sum = subject.Sum([[0]], Clip, inBatches: true);

        Assert.InRange(Math.Sqrt(sum.Sum(static value => (double)value * value)), 0.999 * Clip, Clip);
    }

    [Fact]
    public void Another_model_or_a_frozen_layer_keeps_the_pass_for_each_unit()
    {
        using var other = new ClientModel(nn.Linear(2, 2), TableModels.Loss) { ClipsInBatches = true };
        nn.Module<Tensor, Tensor> network = TableModels.Create(Prepare("sick", hasTokens: false).Preprocessor);
        network.parameters().First().requires_grad = false;
        using var frozen = new ClientModel(network, TableModels.Loss) { ClipsInBatches = true };

        Assert.Equal((false, false), (other.ClipsInBatches, frozen.ClipsInBatches));
    }

    [Fact]
    public void Private_steps_train_the_same_model_and_report_their_progress()
    {
        using Subject subject = Create("mlp", "sick", hasTokens: false);
        var initial = new float[subject.Model.Length];
        subject.Model.Read(initial);
        List<double> shares = [];
        subject.Model.Advanced = shares.Add;

        float[] expected = Train(inBatches: false);

        Assert.Equal([0.25, 0.25, 0.25, 0.25], shares);
        Assert.InRange(TensorPrimitives.Distance(Train(inBatches: true), expected) / TensorPrimitives.Norm(expected), 0, 1e-5);

        float[] Train(bool inBatches)
        {
            subject.Model.ClipsInBatches = inBatches;
            var round = new RoundPrivacy(PrivacyScope.Samples, 0.03, NoiseMultiplier: 0.05, Steps: 4, Clip: 1, 0, 0);
            (ClientUpdate update, _, _) = subject.Model.TrainPrivately(
                0, initial, initial, subject.Data, [.. Enumerable.Range(0, Rows)], groups: null, new(1, 9, 0.1), new FedAvg(), round, 9,
                new Random(1).NextBytes, TestContext.Current.CancellationToken);
            return update.Change.ToArray();
        }
    }

    private static void AssertSameSum(Subject subject, List<long[]> units, double clip, int passes)
    {
        float[] expected = subject.Sum(units, clip, inBatches: false);
        double expectedLoss = subject.Loss;

        float[] sum = subject.Sum(units, clip, inBatches: true);

        Assert.Equal(passes, subject.Passes);
        Assert.InRange(TensorPrimitives.Distance(sum, expected), 0, 1e-5 * TensorPrimitives.Norm(expected));
        Assert.Equal(expectedLoss, subject.Loss, 1e-5 * expectedLoss);
    }

    private static List<long[]> ListUnits(IEnumerable<int> sizes)
    {
        long next = 0;
        return [.. sizes.Select(size => Enumerable.Range(0, size).Select(_ => next++).ToArray())];
    }

    private Subject Create(string name, string target, bool hasTokens, Func<Tensor, Tensor, Tensor>? loss = null)
    {
        PreparedTable table = Prepare(target, hasTokens);
        ColumnType[] types = hasTokens ? [ColumnType.Text, ColumnType.Sequence] : [ColumnType.Number, ColumnType.Category];
        Assert.Empty(types.Except(table.Preprocessor.Columns.Select(static column => column.Type)));
        nn.Module<Tensor, Tensor> network = TableModels.Create(table.Preprocessor, name);
        using (NewDisposeScope())
        {
            using var noGradient = no_grad();
            using var random = new Generator(1);
            foreach (Tensor parameter in network.parameters()) parameter.copy_(randn(parameter.shape, generator: random) * 0.1);
        }

        EncodedRows rows = table.Read().Single().Rows;
        using Tensor targets = tensor(rows.Targets);
        Tensor labels = targets.to(target == "sick" ? int64 : float32);
        return new(network, loss ?? TableModels.Loss, new(tensor(rows.Features, [Rows, table.Preprocessor.Width]), labels));
    }

    private PreparedTable Prepare(string target, bool hasTokens)
    {
        var random = new Random(1);
        string path = Path.Combine(folder, "visits.csv");
        string header = $"{target},age,dose,ward,sex{(hasTokens ? ",note,gene" : "")}";
        File.WriteAllLines(path, Enumerable.Range(0, Rows).Select(Generate).Prepend(header));
        return new(Table.Open(path), new TableTask(target));

        // Words and letters repeat within a row.
        string Generate(int row)
        {
            string label = target == "sick" ? (row % 3 == 0 ? "yes" : "no") : $"{random.Next(100)}.5";
            string cells = $"{label},{random.Next(90)}.1,{random.Next(900)}.2,w{random.Next(5)},{"fm"[random.Next(2)]}";
            if (!hasTokens) return cells;
            return $"{cells},{string.Join(' ', random.GetItems(Words, 6 + (row % 5)))},{new string(random.GetItems<char>("ACGT", 30))}";
        }
    }

    private sealed class Subject : IDisposable
    {
        public Subject(nn.Module<Tensor, Tensor> network, Func<Tensor, Tensor, Tensor> loss, InMemoryDataset data)
        {
            Data = data;
            Model = new(network, (output, labels) =>
            {
                Passes++;
                return loss(output, labels);
            });
        }

        public ClientModel Model { get; }

        public InMemoryDataset Data { get; }

        public int Passes { get; private set; }

        public double Loss { get; private set; }

        public float[] Sum(List<long[]> units, double clip, bool inBatches)
        {
            Model.ClipsInBatches = inBatches;
            Passes = 0;
            var sum = new float[Model.Length];
            Loss = Model.SumClipped(sum, Data, units, clip);
            return sum;
        }

        public void Dispose()
        {
            Model.Dispose();
            Data.Dispose();
        }
    }
}
