using System.Runtime.InteropServices;
using System.Text;

namespace Skein.Workloads.Trees;

/// <summary>LightGBM's C API. Only training calls it, so no other program loads the library.</summary>
internal static unsafe partial class LightGbm
{
    /// <summary>The codes of element types.</summary>
    public const int Float32 = 0, Float64 = 1;

    private const string Library = LightGbmLibrary.Name;

    /// <summary>Whether the library loads, and has the right version.</summary>
    public static bool IsAvailable => LightGbmLibrary.Problem is null;

    /// <exception cref="NotSupportedException">The library cannot be loaded on this machine.</exception>
    public static void Load()
    {
        if (LightGbmLibrary.Problem is { } problem)
        {
            throw new NotSupportedException(
                $"trees need LightGBM, but {problem}: {LightGbmLibrary.Remedy}. --model auto trains on a table without it");
        }

        Silence();
    }

    /// <exception cref="InvalidOperationException">The status of a call is a failure.</exception>
    public static void Check(int status)
    {
        if (status != 0) throw new InvalidOperationException($"LightGBM failed: {Marshal.PtrToStringUTF8(LastError())?.Trim()}");
    }

    /// <summary>Returns a booster in LightGBM's text format, with the trees of one round only.</summary>
    public static string TextOf(nint booster, int round)
    {
        for (var buffer = new byte[1 << 15]; ;)
        {
            Check(SaveModel(booster, round, 1, 0, buffer.Length, out long length, buffer));
            if (length <= buffer.Length) return Encoding.UTF8.GetString(buffer, 0, (int)length - 1);
            buffer = new byte[length];
        }
    }

    /// <summary>Keeps the calling thread's messages off standard output. <c>verbosity</c> reaches only a thread that parses it.</summary>
    public static void Silence() => Check(RegisterLog(&Discard));

    [LibraryImport(Library, EntryPoint = "LGBM_NetworkInitWithFunctions")]
    public static partial int InitializeNetwork(int ranks, int rank, void* reduceScatter, void* allGather);

    [LibraryImport(Library, EntryPoint = "LGBM_NetworkFree")]
    public static partial int FreeNetwork();

    [LibraryImport(Library, EntryPoint = "LGBM_DatasetCreateFromSampledColumn", StringMarshalling = StringMarshalling.Utf8)]
    public static partial int CreateDataset(
        ReadOnlySpan<nint> values, ReadOnlySpan<nint> rows, int columns, ReadOnlySpan<int> counts, int sampleRows, int localRows,
        long allRows, string parameters, out nint dataset);

    [LibraryImport(Library, EntryPoint = "LGBM_DatasetCreateByReference")]
    public static partial int CreateDataset(nint reference, long rows, out nint dataset);

    [LibraryImport(Library, EntryPoint = "LGBM_DatasetPushRows")]
    public static partial int PushRows(nint dataset, ReadOnlySpan<float> values, int type, int rows, int columns, int firstRow);

    [LibraryImport(Library, EntryPoint = "LGBM_DatasetSetField", StringMarshalling = StringMarshalling.Utf8)]
    public static partial int SetField(nint dataset, string name, void* values, int count, int type);

    [LibraryImport(Library, EntryPoint = "LGBM_DatasetFree")]
    public static partial int FreeDataset(nint dataset);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterCreate", StringMarshalling = StringMarshalling.Utf8)]
    public static partial int CreateBooster(nint dataset, string parameters, out nint booster);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterAddValidData")]
    public static partial int AddValidation(nint booster, nint dataset);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterUpdateOneIter")]
    public static partial int Update(nint booster, out int foundNoSplit);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterUpdateOneIterCustom")]
    public static partial int Update(nint booster, ReadOnlySpan<float> gradients, ReadOnlySpan<float> hessians, out int foundNoSplit);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterGetPredict")]
    public static partial int GetScores(nint booster, int dataset, out long count, Span<double> scores);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterGetEval")]
    public static partial int GetMetric(nint booster, int dataset, out int count, out double value);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterFree")]
    public static partial int FreeBooster(nint booster);

    [LibraryImport(Library, EntryPoint = "LGBM_BoosterSaveModelToString")]
    private static partial int SaveModel(
        nint booster, int firstRound, int rounds, int importance, long capacity, out long length, Span<byte> text);

    [LibraryImport(Library, EntryPoint = "LGBM_GetLastError")]
    private static partial nint LastError();

    [LibraryImport(Library, EntryPoint = "LGBM_RegisterLogCallback")]
    private static partial int RegisterLog(delegate* unmanaged<byte*, void> log);

    [UnmanagedCallersOnly]
    private static void Discard(byte* message) { }
}
