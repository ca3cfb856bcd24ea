using System.Xml.Linq;

namespace Skein.Checkout;

/// <summary>Provides the devices of <c>./test gpu</c>: real ones through a CUDA build of LibTorch, or else simulated ones.</summary>
internal static class TestGpus
{
    private const string Variable = "SKEIN_LIBTORCH", Package = "libtorch-cpu-linux-x64";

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
        string folder = BuildSimulation();
        // On the library path, so that a CUDA toolkit of this machine does not replace the simulated libraries.
        string path = $"{folder}:{Environment.GetEnvironmentVariable("LD_LIBRARY_PATH")}".TrimEnd(':');
        return [Device, $"{Variable}={folder}", $"LD_LIBRARY_PATH={path}"];
    }

    /// <summary>Returns a folder that looks like a CUDA build: links to the CPU build, and the simulated CUDA libraries.</summary>
    private static string BuildSimulation()
    {
        string headers = Repository.PathOf("artifacts/tools/include"), folder = Repository.PathOf("artifacts/simulated-gpu");
        string nccl = Repository.PathOf("artifacts/nccl/include"), cuda = Repository.PathOf("artifacts/nccl/targets/x86_64-linux/include");
        string nvrtc = Repository.PathOf("artifacts/nvrtc/lib");
        if (!Directory.Exists(Path.Combine(headers, "ATen")) || !Directory.Exists(cuda) || !Directory.Exists(nvrtc))
        {
            throw new ScriptException(
                $"./test gpu needs a CUDA build of LibTorch in {Variable}, or for simulated GPUs on Linux, what .ci/install installs");
        }

        Directory.CreateDirectory(folder);
        foreach (string file in Directory.GetFiles(FindCpuBuild()).Concat(Directory.GetFiles(nvrtc, "libnvrtc*")))
        {
            string link = Path.Combine(folder, Path.GetFileName(file));
            File.Delete(link);
            File.CreateSymbolicLink(link, file);
        }

        Compile(
            ["tests/simulated-gpu.cpp", "tests/simulated-operators.cpp"], "libtorch_cuda.so", "-isystem", headers, "-ltorch_cpu", "-lc10");
        string[] runtime = ["-O1", "-pthread", "-isystem", cuda, "-idirafter", nccl, "-Wl,-rpath,$ORIGIN", "-ltorch_cuda"];
        Compile(["tests/simulated-cuda.cpp"], "libcudart.so.12", runtime);
        Compile(["tests/stand-in-nccl.cpp"], "libnccl.so.2", [.. runtime, "-l:libcudart.so.12"]);
        string[] kernels = Directory.GetFiles(Repository.PathOf("src/Skein.Training/Kernels"), "*.cu*", SearchOption.AllDirectories);
        Compile(["tests/simulated-driver.cpp", .. kernels], "libcuda.so.1", [.. runtime, "-std=c++20", "-O2", "-fno-strict-aliasing"]);
        return folder;

        // The sources other than .cpp files are included by those.
        void Compile(string[] sources, string name, params string[] options)
        {
            string library = Path.Combine(folder, name);
            if (!Repository.HasChangedSince(library, sources.Select(static source => new FileInfo(source)))) return;
            IEnumerable<string> units = sources.Where(static source => source.EndsWith(".cpp", StringComparison.Ordinal));
            new Command("g++", ["-std=c++17", "-shared", "-fPIC", .. units, "-o", library, "-L", folder, .. options])
                .Require($"compile {sources[0]}");
        }
    }

    private static string FindCpuBuild()
    {
        string version = (string)XDocument.Load(Repository.PathOf("Directory.Packages.props")).Descendants("PackageVersion")
            .Single(static package => (string?)package.Attribute("Include") == Package).Attribute("Version")!;
        string caches = new Command("dotnet", "msbuild", "src/Skein.Training/Skein.Training.csproj", "-getProperty:NuGetPackageFolders")
            .Require("find the packages")[0];
        return caches.Split(';').Select(cache => Path.Combine(cache, Package, version, "runtimes", "linux-x64", "native"))
            .FirstOrDefault(Directory.Exists) ?? throw new ScriptException($"the package {Package} is missing: run dotnet restore");
    }
}
