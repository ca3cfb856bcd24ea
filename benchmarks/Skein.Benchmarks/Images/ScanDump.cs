using System.CommandLine;
using System.Runtime.InteropServices;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;

namespace Skein.Benchmarks.Images;

/// <summary>Writes what Skein reads of each file in a folder, for <c>benchmarks/images/scan_agreement.py</c>.</summary>
internal static class ScanDump
{
    public static Command Command()
    {
        var folder = new Argument<string>("FOLDER") { Description = "Gets FILE.values or FILE.error beside each file" };
        var command = new Command("dump-scans", "The values of DICOM and NIfTI files, as float32") { folder };
        command.SetAction(parsed => Array.ForEach(Directory.GetFiles(parsed.GetRequiredValue(folder)), Dump));
        return command;
    }

    private static void Dump(string path)
    {
        try
        {
            ImageVolume volume = new ImageEntry(path, null).OpenVolume();
            var values = new float[volume.Slices * volume.SliceLength];
            for (int slice = 0; slice < volume.Slices; slice++) volume.ReadValues(slice, values.AsSpan(slice * volume.SliceLength));
            File.WriteAllBytes($"{path}.values", MemoryMarshal.AsBytes(values.AsSpan()));
            if (volume is not NiftiVolume nifti) return;
            using FileStream mask = File.Create($"{path}.mask.nii.gz");
            byte[] classes = Array.ConvertAll(values, static value => (byte)(value > 0 ? value % 200 : 0));
            var stored = new byte[classes.Length];
            for (int slice = 0; slice < nifti.Slices; slice++)
            {
                nifti.Order.WriteSlice(classes.AsSpan(slice * nifti.SliceLength), slice, stored);
            }

            nifti.WriteMask(mask, stored, [.. Enumerable.Range(0, 200).Select(static index => 2 * index)], compress: true);
        }
        catch (InvalidDataException error)
        {
            File.WriteAllText($"{path}.error", error.InnerException?.Message);
        }
    }
}
