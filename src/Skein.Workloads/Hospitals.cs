using System.Text.Json.Nodes;
using Skein.Workloads.Models;

namespace Skein.Workloads;

/// <summary>
/// 569 breast tumours, malignant (0) or benign (1) by 30 measurements of their cells, at five hospitals: every other, from the first, is
/// for
/// testing (285), the others are for training (284), both in the order of the file. Measurements are scaled to mean 0 and deviation 1 over
/// the training samples, sums that hospitals could tell each other.
/// </summary>
/// <remarks>The table names no hospitals: tumours are dealt out so that those differ in size and in what they see.</remarks>
internal static class Hospitals
{
    private const int Count = 569;
    private const int Measurements = 30;
    private const int TestEvery = 2;

    // What part of all malignant and of all benign tumours each hospital has: the second treats cancer, the third screens for it.
    private static readonly double[][] Shares = [[0.15, 0.6, 0.05, 0.15, 0.05], [0.45, 0.1, 0.3, 0.05, 0.1]];

    internal static Workload Workload { get; } = new()
    {
        Name = "hospitals",
        Description = "569 breast tumours, malignant or benign, at five hospitals; no download needed",
        Models = [new("mlp", _ => nn.Sequential(Mlp.Layers(Measurements, 16, 2)))],
        LoadDataAsync = _ => Task.FromResult(Load()),
        Defaults = new Hyperparameters(Epochs: 30, BatchSize: 24, Optimizer: "sgd", LearningRate: 0.1),
        // Where a tumour is stands behind its measurements, and no model sees it.
        NaturalClients = static data => ClientColumn.Divide(data, Measurements, Shares[0].Length),
        DescribeModel = Describe,
    };

    private static ModelDescription Describe(string model)
    {
        float[][] training = [.. Read().Chunk(Measurements + 1).Where(static (_, row) => row % TestEvery != 0)];
        JsonArray means = [], deviations = [];
        for (int column = 0; column < Measurements; column++)
        {
            double mean = training.Average(row => (double)row[column]);
            means.Add(mean);
            deviations.Add(Math.Sqrt(training.Average(row => Math.Pow(row[column] - mean, 2))));
        }

        return new ModelDescription
        {
            Architecture = new("hospitals", model),
            Task = ModelTasks.Classification,
            Preprocessing = new() { ["kind"] = "standardize", ["mean"] = means, ["std"] = deviations },
            Labels = ["0", "1"],
            Input = new("float32", [Measurements]),
        };
    }

    private static float[] Read() => EmbeddedTable.Read(typeof(Hospitals).Assembly, "breast_cancer.csv.gz", hasHeader: true);

    private static WorkloadData Load()
    {
        float[] features = Read();
        long[] labels = [.. features.Chunk(Measurements + 1).Select(static row => (long)row[^1])];
        var seen = new int[Shares.Length];
        // The hospital replaces the label at the end of each row.
        foreach ((int row, long label) in labels.Index())
        {
            features[(row * (Measurements + 1)) + Measurements] = HospitalOf((int)label, seen[label]++);
        }

        using var scope = NewDisposeScope();
        Tensor isTest = arange(Count).remainder(TestEvery).eq(0), isTraining = isTest.logical_not();
        Tensor all = tensor(features, Count, Measurements + 1);
        Tensor measured = all.narrow(1, 0, Measurements), training = measured[isTraining];
        measured.sub_(training.mean([0])).div_(training.std(0, unbiased: false));
        return new WorkloadData(Rows(isTraining), Rows(isTest));

        InMemoryDataset Rows(Tensor mask) => new(all[mask], tensor(labels)[mask], static rows => rows.narrow(1, 0, Measurements));
    }

    // Multiples of the golden ratio fill the unit interval evenly, wherever one stops: in the training and in the test data.
    private static int HospitalOf(int label, int number)
    {
        double place = number * 0.6180339887498949 % 1;
        int hospital = 0;
        while (hospital < Shares[label].Length - 1 && (place -= Shares[label][hospital]) >= 0) hospital++;
        return hospital;
    }
}
