using System.Xml.Linq;

namespace Skein.Checkout;

/// <summary>Provides the devices of <c>./test gpu</c>: real ones through a CUDA build of LibTorch, or else simulated ones.</summary>
internal static class TestGpus
{
    private const string Variable = "SKEIN_LIBTORCH", Package = "libtorch-cpu-linux-x64", Source = "tests/simulated-gpu.cpp";

    /// <summary>Returns the environment variables that make the tests use GPUs.</summary>
    public static string[] Prepare()
    {
        const string Device = "SKEIN_TEST_DEVICE=cuda";
        if (Environment.GetEnvironmentVariable(Variable) is { Length: > 0 } given)
        {
            Console.WriteLine($"Testing on the GPUs of the LibTorch in {given}.");
            return [Device];
        }

        Console.WriteLine($"Testing on simulated GPUs. To test real ones, set {Variable} to the folder of a CUDA build of LibTorch.");
        return [Device, $"{Variable}={BuildSimulation()}"];
    }

    /// <summary>Returns a folder that looks like a CUDA build: links to the CPU build, and the simulation as its CUDA library.</summary>
    private static string BuildSimulation()
    {
        string headers = Repository.PathOf("artifacts/tools/include"), folder = Repository.PathOf("artifacts/simulated-gpu");
        if (!Directory.Exists(Path.Combine(headers, "ATen")))
        {
            throw new ScriptException(
                $"./test gpu needs a CUDA build of LibTorch in {Variable}, or for simulated GPUs on Linux, what .ci/install installs");
        }

        Directory.CreateDirectory(folder);
        foreach (string file in Directory.GetFiles(FindCpuBuild()))
        {
            string link = Path.Combine(folder, Path.GetFileName(file));
            File.Delete(link);
            File.CreateSymbolicLink(link, file);
        }

        string library = Path.Combine(folder, "libtorch_cuda.so");
        if (!Repository.HasChangedSince(library, Source)) return folder;
        string[] libraries = ["-L", folder, "-ltorch_cpu", "-lc10"];
        new Command("g++", ["-std=c++17", "-shared", "-fPIC", "-isystem", headers, Source, "-o", library, .. libraries])
            .Require($"compile {Source}");
        return folder;
    }

    private static string FindCpuBuild()
    {
        string version = (string)XDocument.Load(Repository.PathOf("Directory.Packages.props")).Descendants("PackageVersion")
            .Single(static package => (string?)package.Attribute("Include") == Package).Attribute("Version")!;
        string caches = new Command("dotnet", "msbuild", "src/Skein.Cli", "-getProperty:NuGetPackageFolders")
            .Require("find the packages")[0];
        return caches.Split(';').Select(cache => Path.Combine(cache, Package, version, "runtimes", "linux-x64", "native"))
            .FirstOrDefault(Directory.Exists) ?? throw new ScriptException($"the package {Package} is missing: run dotnet restore");
    }
}
