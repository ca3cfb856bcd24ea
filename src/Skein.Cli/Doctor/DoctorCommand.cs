using System.CommandLine;
using System.Text.Encodings.Web;
using System.Text.Json;
using Skein.Cli.LibTorch;
using Skein.Training.LibTorch;

namespace Skein.Cli.Doctor;

/// <summary>Runs <c>skein doctor</c>: checks this machine and shows how to fix each problem.</summary>
internal static class DoctorCommand
{
    private static readonly JsonSerializerOptions Format = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping,
    };

    private static readonly Option<bool> Fix = NewOption.Flag("--fix", "Download LibTorch into the package cache first, if it is missing");

    public static Command Create() => NewCommand.Of(
        "doctor", "Check this machine's setup and explain how to fix any problems",
        [MeshChecks.Mesh, GpuChecks.Device, GpuChecks.Workers, GpuChecks.Job, Fix], RunAsync);

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        if (parsed.GetValue(GpuChecks.Job) is { } job)
        {
            await LibTorchFetch.EnsureLoadedAsync();
            return await new GpuWorker().RunAsync(job);
        }

        var gpus = GpuChecks.Of(parsed, cancellationToken);
        if (parsed.GetValue(Fix)) await LibTorchFetch.EnsureLoadedAsync();
        var json = parsed.GetValue(CommonOptions.Json);
        var output = json ? Console.Error : Console.Out;
        var findings = new List<Finding>();
        var mesh = parsed.GetValue(MeshChecks.Mesh) is { } text ? Usage.Of(() => MeshChecks.Read(text)) : null;
        var machine = ListChecks(startsGpuWorkers: parsed.GetValue(GpuChecks.Device) == "cuda");
        if (mesh is not null) machine = [.. machine, () => MeshChecks.Try(mesh)];
        foreach (var finding in machine.Select(check => check()).OfType<Finding>().Concat(gpus))
        {
            findings.Add(finding);
            Print(output, finding);
        }

        Finding[] patches = NativeLibTorch.Status.Problem is null ? [.. Patch.All.Select(static patch => patch.Check())] : [];
        if (patches.Length > 0) output.WriteLine("\nPatches of dependencies (docs/reference/security.md):");
        foreach (var patch in patches) Print(output, patch);

        var ok = findings.TrueForAll(finding => finding.Status != FindingStatus.Failed);
        if (json)
        {
            var report = new { ok, Checks = findings.Select(ToJson), Patches = patches.Select(ToJson) };
            Console.WriteLine(JsonSerializer.Serialize(report, Format));
        }

        return ok ? 0 : ExitCodes.Failed;
    }

    private static void Print(TextWriter output, Finding finding)
    {
        string detail = finding.Detail.Replace("\n", $"\n{"",-35} ", StringComparison.Ordinal);
        output.WriteLine($"{Label(finding.Status),-18} {finding.Name,-16} {detail}");
        if (finding.Remedy is not null) output.WriteLine($"{"",-35} -> {finding.Remedy}");
    }

    private static object ToJson(Finding finding) =>
        new { finding.Name, Status = finding.Status.ToString().ToLowerInvariant(), finding.Detail, finding.Remedy };

    private static Func<Finding?>[] ListChecks(bool startsGpuWorkers) =>
    [
        MachineChecks.Runtime,
        MachineChecks.Processor,
        MachineChecks.HugePages,
        LibraryChecks.LibTorch,
        ProjectChecks.LibTorch,
        // Workers probe their own GPUs. A context of this process would lock them out of a GPU in exclusive mode.
        () => LibraryChecks.Gpu(runsKernels: !startsGpuWorkers),
        ImageChecks.Images,
        TransportChecks.Tcp,
        TransportChecks.Ports,
        TransportChecks.SharedMemory,
        LibraryChecks.Mpi,
        TransportChecks.Redis,
        LibraryChecks.TorchSharp,
        LibraryChecks.LightGbm,
    ];

    private static string Label(FindingStatus status) => status switch
    {
        FindingStatus.Ok => "ok",
        FindingStatus.Absent => "absent (optional)",
        _ => "failed",
    };
}
