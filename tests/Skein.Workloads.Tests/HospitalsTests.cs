using Skein.Workloads.Language;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>Data that come from several places.</summary>
public sealed class HospitalsTests
{
    private static readonly Workload Hospitals = Workload.Find("hospitals")!;

    [Fact]
    public async Task Hospitals_differ_in_size_and_in_what_they_see()
    {
        using WorkloadData data = await Hospitals.LoadDataAsync(CancellationToken.None);
        Assert.Equal((284, 285), (data.Train.Count, data.Test.Count));
        (Tensor features, Tensor labels) = data.Train.Gather([.. Enumerable.Range(0, 284).Select(static i => (long)i)], CPU);
        Assert.Equal([284L, 30], features.shape);
        Assert.Equal(0, features.mean().item<float>(), 1e-5f);
        // The published table has 212 malignant and 357 benign tumours.
        Assert.Equal(357, labels.sum().item<long>() + data.Test.Labels.sum().item<long>());

        long[] benign = data.Train.Labels.data<long>().ToArray();
        IReadOnlyList<IReadOnlyList<int>> clients = Hospitals.NaturalClients!(data.Train);
        Assert.Equal(Enumerable.Range(0, 284), clients.SelectMany(static samples => samples).Order());
        Assert.Equal([5, 5], [clients.Count, Hospitals.NaturalClients(data.Test).Count]);
        Assert.InRange(clients.Max(static samples => samples.Count), 3 * clients.Min(static samples => samples.Count), 150);
        double[] shares = [.. clients.Select(samples => samples.Average(sample => benign[sample]))];
        Assert.InRange(shares[1], 0.1, 0.35);
        Assert.InRange(shares[2], 0.85, 1);
        Assert.All(Hospitals.NaturalClients(data.Test), static samples => Assert.InRange(samples.Count, 15, 120));
    }

    [Fact]
    public async Task Ratings_come_from_departments()
    {
        Workload ratings = Workload.Find("lecture-ratings")!;
        using WorkloadData data = await ratings.LoadDataAsync(CancellationToken.None);
        IReadOnlyList<IReadOnlyList<int>> departments = ratings.NaturalClients!(data.Train);
        Assert.Equal(14, departments.Count);
        Assert.Equal(data.Train.Count, departments.Sum(static samples => samples.Count));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Windows_of_the_Bible_come_from_its_books()
    {
        TextTokenizer bytes = TextTokenizer.Create("bytes");
        using WorkloadData data = TextWindows.Load(new() { Tokenizer = bytes.Name, Context = 64 });
        IReadOnlyList<IReadOnlyList<int>> books = BibleBooks.Divide(data.Train, bytes);
        Assert.Equal(66, books.Count);
        Assert.Equal(data.Train.Count, books.Sum(static windows => windows.Count));
        // Within the 192 characters from the window after the one in which the book begins.
        Assert.Contains("famine in the land", string.Concat(books[7].Take(3).Select(Read)), StringComparison.Ordinal);
        // Books follow each other, and the last are for testing.
        IEnumerable<IReadOnlyList<int>> present = books.Where(static windows => windows.Count > 0);
        Assert.All(present, static windows => Assert.Equal(windows.Count - 1, windows[^1] - windows[0]));
        Assert.Empty(books[65]);
        Assert.NotEmpty(BibleBooks.Divide(data.Test, bytes)[65]);

        string Read(int window) => bytes.Decode([.. data.Train.Features[window].data<long>().Select(static token => (int)token)]);
    }
}
