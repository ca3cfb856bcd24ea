using Skein.Workloads;

namespace Skein.Cli.Doctor;

/// <summary>Looks for the data that some workloads need and Skein does not bring.</summary>
internal static class ImageChecks
{
    public static Finding Images()
    {
        const string Name = "images";
        const string Remedy = "only fashion-mnist needs it, and downloads it on first use: skein train fashion-mnist --max-steps 1";
        try
        {
            return Workload.Find("fashion-mnist")!.External!.Find() is { } folder
                ? Finding.Ok(Name, $"Fashion-MNIST is in {folder}")
                : Finding.Absent(Name, "Fashion-MNIST has not been downloaded", Remedy);
        }
        catch (FileNotFoundException error)
        {
            return Finding.Absent(Name, error.Message, "only fashion-mnist needs it: unset SKEIN_DATA_DIR to download it on first use");
        }
    }
}
