using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Data.Tests.Images;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Seeded tables of visits, and federations of them.</summary>
internal static class HospitalFederation
{
    public const int Visits = 8;

    public static DataSchema Schema { get; } = new()
    {
        Target = new("sick", ColumnType.Category) { Values = ["no", "yes"] },
        Columns = [new("marker", ColumnType.Number), new("ward", ColumnType.Category)],
    };

    public static CoordinatorJob JobOf(string model, int sites)
    {
        var job = new CoordinatorJob { Schema = Schema, Model = model, MinimumClients = sites };
        return model == "trees" ? job with { Trees = 2, TreeOptions = ["num_leaves=2"] } : job with { Rounds = 2 };
    }

    /// <summary>Returns visits of which the first of each patient is sick. Each patient has a name and a street of their own.</summary>
    public static IEnumerable<string> ListVisits(int seed, int patients)
    {
        var random = new SplitMix64(seed, 0);
        for (int row = 0; row < patients * Visits; row++)
        {
            bool isSick = row % Visits == 0;
            int marker = (int)(1e6 * (random.NextDouble() + (isSick ? 1.5 : 1)));
            string patient = $"{seed}x{row / Visits}";
            yield return $"planted{patient},planted-street{patient},planted-note,{marker},ward{row % 3},{(isSick ? "yes" : "no")}";
        }
    }

    /// <summary>Returns 8×8 Hounsfield units: air, and tissue that is denser in odd slices.</summary>
    public static int[] CreateSlice(int seed, int slice)
    {
        var random = new SplitMix64(seed, slice);
        return [.. Enumerable.Range(0, 64).Select(pixel => pixel < 8 ? -1000 : random.Next(200) + (slice % 2 * 50))];
    }

    /// <summary>Writes four DICOM slices of each patient into class folders, with planted names and without an extension.</summary>
    public static string WriteScans(string folder, int seed, int patients)
    {
        for (int slice = 0; slice < 4 * patients; slice++)
        {
            var file = new TestDicom(8, 8, CreateSlice(seed, slice)) { [TestDicom.PatientId] = $"planted{seed}x{slice / 4}" };
            TestImages.Save(Path.Combine(folder, Schema.Target.Values[slice % 2], $"IM{slice}"), file.Encode());
        }

        return folder;
    }

    public static DeviceJob Site(this JobFederation federation, string name, IEnumerable<string> visits) => federation.Device(
        name, TaskSamples.Lines(federation.PathOf(""), $"{name}.csv", visits.Prepend("patient,street,note,marker,ward,sick")));

    public static async Task<(TrainSummary Summary, DeviceResult[] Sites)> RunAsync(
        this JobFederation federation, CoordinatorJob job, Func<int, DeviceJob> site)
    {
        Task<FederatedResult> server = await federation.StartAsync(job);
        IEnumerable<Task<DeviceResult>> running = Enumerable.Range(0, job.MinimumClients).Select(number => site(number).RunAsync());
        DeviceResult[] sites = await Task.WhenAll(running).WaitAsync(JobFederation.Timeout);
        return ((await server).Summary, sites);
    }
}
