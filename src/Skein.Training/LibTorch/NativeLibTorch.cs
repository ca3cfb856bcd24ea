using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Training.LibTorch.Platforms;
using TorchSharp;

namespace Skein.Training.LibTorch;

/// <summary>Loads LibTorch and TorchSharp's native binding before TorchSharp looks for them itself.</summary>
/// <remarks>
/// <para>
/// The libraries come from the folder in the environment variable <c>SKEIN_LIBTORCH</c>, else from the program's own folder, else from the
/// user's package cache (<see cref="LibTorchPackage"/>). They are not copied. On Linux with GCC 12's libstdc++ (Debian 12, Ubuntu 22.04), a
/// rewritten copy of the binding is prepared in the user's cache folder.
/// </para>
/// <para>
/// Loading happens once per process and costs about half a second: at the start of a program that references the package, else when the
/// first member of this assembly is used, or, where the project says <c>SkeinLoadsLibTorch=false</c>, when <see cref="Load"/> is called.
/// All members are thread-safe.
/// </para>
/// </remarks>
public static class NativeLibTorch
{
    internal const string FolderVariable = "SKEIN_LIBTORCH";

    private const string Switch = "Skein.LoadsLibTorch";

    private static readonly Lock Loading = new();
    private static LibTorchStatus? status;
    private static nint[] libraries = [];

    /// <summary>
    /// The directory that <see cref="Load"/> loads LibTorch from; null if the libraries are missing. Reading this property loads nothing.
    /// </summary>
    public static string? Folder => GivenFolder is { } given
        ? Array.Find([given, Path.Combine(given, "lib")], static folder => Has(folder, NativePlatform.CpuLibrary))
        : FindOwn(NativePlatform.CpuLibrary) ?? LibTorchPackage.Find();

    /// <summary>Which libraries were loaded, and from where. Reading this property loads LibTorch, but never throws.</summary>
    internal static LibTorchStatus Status
    {
        get
        {
            lock (Loading) return status ??= Attempt();
        }
    }

    /// <summary>The full path of the folder in <c>SKEIN_LIBTORCH</c>; null if the variable is not set.</summary>
    internal static string? GivenFolder =>
        Environment.GetEnvironmentVariable(FolderVariable) is { } given && given.Trim() != "" ? Path.GetFullPath(given) : null;

    /// <summary>Whether <see cref="Folder"/> holds a CUDA build.</summary>
    internal static bool IsCudaBuild => Folder is { } folder && Has(folder, NativePlatform.CudaLibrary);

    /// <summary>The handle of TorchSharp's binding; 0 until it is loaded.</summary>
    internal static nint Binding { get; private set; }

    private static NativePlatform Platform => NativePlatform.Current;

    /// <summary>
    /// Loads LibTorch if it is not loaded yet. A failed attempt is retried, in case the package has been installed since.
    /// </summary>
    /// <exception cref="DllNotFoundException">LibTorch cannot be used here; the message says why and what to do.</exception>
    public static void Load()
    {
        lock (Loading)
        {
            if (status is null or { Problem: not null }) status = Attempt();
            if (status.Problem is { } problem) throw new DllNotFoundException(problem);
        }
    }

    /// <summary>Returns a function of LibTorch or of its OpenMP library, or 0 if it is missing.</summary>
    internal static nint FindExport(NativeSymbol symbol) => Status.Problem is null ? FindLoaded(symbol) : 0;

    /// <summary>Prepares the process and loads LibTorch, once, when this assembly is loaded.</summary>
    internal static void Initialize()
    {
        HandleLifetimes.Extend();
        ProcessTuning.Apply();
        if (!AppContext.TryGetSwitch(Switch, out bool loads) || loads) _ = Status;
    }

    private static LibTorchStatus Attempt()
    {
        var status = new LibTorchStatus(null, Folder, null, false, null);
        try
        {
            HandleLifetimes.Require();
            string directory = status.Directory ?? throw new DllNotFoundException(ExplainMissing());
            string binding = Path.Combine(
                FindOwn(NativePlatform.BindingLibrary) ?? throw new DllNotFoundException(
                    $"{Platform.FileName(NativePlatform.BindingLibrary)} of the package TorchSharp is not part of this program: "
                    + "build or install the program again"),
                Platform.FileName(NativePlatform.BindingLibrary));
            Preload(directory);
            Version version = CheckVersion(directory);
            (Binding, string loaded) = Platform.LoadBinding(binding);
            status = status with { Binding = loaded, Rewritten = loaded != binding };
            InitializeTorchSharp();
            return status with { Version = $"{version}" };
        }
        catch (Exception e)
            when (e is DllNotFoundException or BadImageFormatException or TypeInitializationException or IOException
                or NotSupportedException)
        {
            return status with { Problem = e.InnerException is NotSupportedException inner ? inner.Message : OneLine(e.Message) };
        }
    }

    private static string OneLine(string message) => message.ReplaceLineEndings(" ").Trim();

    private static string ExplainMissing() => GivenFolder is { } given
        ? $"{FolderVariable} is {given}, but {Platform.FileName(NativePlatform.CpuLibrary)} is neither there nor in its lib folder: "
            + $"set it to the folder of LibTorch {LibTorchVersions.Range}, or unset it"
        : $"LibTorch {LibTorchPackage.Version} is not part of this program: {LibTorchPackage.Remedy}";

    // TorchSharp looks the libraries up by name. The system's loader answers with a loaded library of that name, wherever it came from.
    private static void Preload(string directory)
    {
        if (GivenFolder is not null && FindOwn(NativePlatform.CudaLibrary) is { } own
            && Path.TrimEndingDirectorySeparator(own) != Path.TrimEndingDirectorySeparator(directory))
        {
            throw new DllNotFoundException($"this program carries a CUDA build of LibTorch in {own}, so unset {FolderVariable}");
        }

        if (OperatingSystem.IsLinux()) WheelLibraries.Load(directory);
        libraries =
        [
            .. Platform.Libraries.Append(NativePlatform.CudaLibrary).Where(library => Has(directory, library))
                .Select(library => Platform.Load(Path.GetFullPath(Path.Combine(directory, Platform.FileName(library))))),
        ];
    }

    private static Version CheckVersion(string directory)
    {
        Version? version = ReadLoadedVersion();
        if (LibTorchVersions.Accepts(version)) return version;
        string source = GivenFolder is null ? "this program has" : $"{FolderVariable} names";
        throw new DllNotFoundException(
            $"{source} {(version is null ? "an older LibTorch" : $"LibTorch {version}")} in {directory}, but TorchSharp works only with "
            + $"{LibTorchVersions.Range}: use such a version");
    }

    // Null for versions that are too old to report it.
    private static unsafe Version? ReadLoadedVersion()
    {
        var function = (delegate* unmanaged<ulong>)FindLoaded(new("aoti_torch_abi_version"));
        if (function is null) return null;
        ulong packed = function();
        return new((byte)(packed >> 56), (byte)(packed >> 48), (byte)(packed >> 40));
    }

    // Not inlined, because the first use of the class torch makes TorchSharp look for the libraries.
    [MethodImpl(MethodImplOptions.NoInlining)]
    private static void InitializeTorchSharp()
    {
        // TorchSharp would also load the program's own copy, and two copies abort the process when they register their operators.
        if (GivenFolder is not null) TorchSharpInternals.FindField(typeof(torch), "nativeBackendLoaded").SetValue(null, true);

        torch.InitializeDeviceType(DeviceType.CPU);
        ProcessTuning.LimitThreads();
    }

    private static nint FindLoaded(NativeSymbol symbol)
    {
        foreach (nint library in libraries)
        {
            if (NativeLibrary.TryGetExport(library, Platform.NameOf(symbol), out nint function)) return function;
        }

        return 0;
    }

    private static bool Has(string folder, string library) => File.Exists(Path.Combine(folder, Platform.FileName(library)));

    // The places where the runtime looks for a program's native libraries, and those of a script's packages.
    private static string? FindOwn(string library) => $"{AppContext.GetData("NATIVE_DLL_SEARCH_DIRECTORIES")}"
        .Split(Path.PathSeparator, StringSplitOptions.RemoveEmptyEntries).Append(AppContext.BaseDirectory)
        .Concat(ScriptPackages.NativeFolders.Select(static folder => folder.FullName))
        .FirstOrDefault(folder => Has(folder, library));
}
