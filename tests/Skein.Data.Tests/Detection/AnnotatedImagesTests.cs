using Skein.Core.Notices;
using Skein.Data.Detection;
using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Tests.Images;

namespace Skein.Data.Tests.Detection;

/// <summary>Every image has 40×20 pixels, and every box of a cat goes from (10, 5) to (30, 10) unless a test says otherwise.</summary>
public sealed class AnnotatedImagesTests : IDisposable
{
    private const string Cat = "cat 10 5 30 10", Yolo = "1 0.5 0.375 0.5 0.25\n";

    private readonly string root = Directory.CreateTempSubdirectory("skein-boxes-").FullName;
    private readonly List<string> notices = [];
    private int images;

    public void Dispose() => Directory.Delete(root, recursive: true);

    // A file's content follows its '='. That of a COCO file is the list of its images.
    [Theory]
    [InlineData("a Training, b Validation, c Test", // Roboflow, COCO
        "train/a.png", "valid/b.png", "test/c.png", "train/_annotations.coco.json=a.png", "valid/_annotations.coco.json=b.png",
        "test/_annotations.coco.json=c.png", "README.roboflow.txt=Exported")]
    [InlineData("a Training, a Validation", // COCO itself
        "train2017/a.png", "val2017/a.png", "annotations/instances_train2017.json=a.png", "annotations/instances_val2017.json=a.png",
        "annotations/person_keypoints_val2017.json=a.png")]
    [InlineData("a Training, b Validation", "images/a.png", "images/b.png", "train.json=a.png", "val.json=b.png", "all.json=a.png,b.png")]
    [InlineData("a , b ", "images/default/a.png", "images/default/b.png", "annotations/instances_default.json=a.png,b.png")] // CVAT
    [InlineData("a , b ", "images/a.png", "images/b.png", @"result.json=images\\1\\a.png,../../upload/7/b.png")] // Label Studio
    [InlineData("a Training, b Validation, c Test", // Pascal VOC itself
        "VOC/JPEGImages/a.png", "VOC/JPEGImages/b.png", "VOC/JPEGImages/c.png", "VOC/JPEGImages/d.png", "VOC/SegmentationClass/a.png",
        "VOC/Annotations/a.xml", "VOC/Annotations/b.xml", "VOC/Annotations/c.xml", "VOC/Annotations/d.xml",
        "VOC/ImageSets/Main/trainval.txt=a\r\nb\r\n", "VOC/ImageSets/Main/val.txt=b", "VOC/ImageSets/Main/test.txt=c",
        "VOC/ImageSets/Main/cat_val.txt=a -1", "VOC/ImageSets/Segmentation/val.txt=a")]
    [InlineData("a , b.1 ", "a.png", "a.xml", "b.1.PNG", "b.1.xml")] // labelImg
    [InlineData("a , a ",
        "one/a.png", "one/a.txt", "one/classes.txt=dog\ncat", "two/a.png", "two/a.txt=0 .5 .375 .5 .25", "two/classes.txt=cat")]
    [InlineData("a Training, a Validation", // Ultralytics
        "images/train/a.png", "images/val/a.png", "labels/train/a.txt", "labels/val/a.txt",
        "pets.yaml=path: /old/pets # root\ntrain: images/train\nval: images/val\ntest:\n\nnames:\n  0: dog\n  1: cat # pet\ndownload: x")]
    [InlineData("a Training, b Validation", // Roboflow, YOLO
        "train/images/a.png", "train/labels/a.txt", "valid/images/b.png", "valid/labels/b.txt=1 .25 .25 .75 .25 .5 .5",
        "data.yaml=train: ../train/images\nval: ../valid/images\ntest: ../test/images\nnc: 2\nnames: ['dog, big',\n  \"c\\x61t\"]")]
    [InlineData("a Training, b Validation",
        "images/x/a.png", "images/y/b.png", "labels/x/a.txt", "labels/y/b.txt", "held.txt=./images/y/b.png",
        "data.yml=train: [/home/me/images/x]\nval: held.txt\nnames:\n- dog\n- cat")]
    [InlineData("a Training", // CVAT, YOLO
        "obj_train_data/a.png", "obj_train_data/a.txt", "obj.names=dog\ncat\n", "train.txt=data/obj_train_data/a.png")]
    [InlineData("a ", "images/a.png", "labels/a.txt", "classes.txt=\uFEFFdog\r\ncat\r\n", "notes.json=")] // Label Studio, YOLO
    [InlineData("a b ", "images/a b.png", "result.json=/data/local-files/?d=photos%5Ca%20b.png")] // Label Studio, local storage
    [InlineData("a%20b ", "a%20b.png", "a%20b.txt", "classes.txt=dog\ncat")]
    [InlineData("a ", "a.png", "a.txt", "classes.txt=dog\ncat", "runs/val/predictions.json=[{\"image_id\": \"a\", \"score\": 0.5}]")]
    [InlineData("a Training", "a.png", "a.xml", "ImageSets/Main/train.txt=# a comment\na")]
    [InlineData("a Training, b Validation", "pets/x/a.png", "pets/x/a.txt", "pets/y/b.png", "pets/y/b.txt",
        "data.yaml=path: pets\ntrain : x\nval: [y/b.png]\n\"names\": [dog, cat]")]
    public void The_layouts_of_common_tools_give_the_same_boxes_and_their_splits(string expected, params string[] files)
    {
        AnnotatedImage[] found = Open(Write(files));

        Assert.Equal(expected, string.Join(", ", found.Select(static one => $"{AnnotatedFolder.StemOf(one.Entry.Path)} {one.Split}")));
        Assert.All(found, static image => Assert.Equal(Cat, Describe(image)));
    }

    [Theory]
    [InlineData(
        "images/val", "images/train/a.png", "images/val/b.png", "labels/train/a.txt", "labels/val/b.txt", "d.yaml=names: [dog, cat]")]
    [InlineData("valid", "train/images/a.png", "valid/images/b.png", "train/labels/a.txt", "valid/labels/b.txt", "d.yaml=names: {1: cat}")]
    [InlineData("annotations/two.json", "images/a.png", "images/b.png", "annotations/one.json=a.png", "annotations/two.json=b.png")]
    public void A_part_of_a_dataset_finds_its_annotations(string part, params string[] files)
    {
        AnnotatedImage image = Assert.Single(Open(Path.Combine(Write(files), part)));
        Assert.Equal(("b.png", Cat), (Path.GetFileName(image.Entry.Path), Describe(image)));
    }

    [Fact]
    public void A_panoptic_mask_is_not_taken_for_its_image()
    {
        Write("train2017/a.png", "annotations/panoptic_train2017/a.png", "annotations/instances_train2017.json=a.png");

        Assert.Equal("train2017", Path.GetFileName(Path.GetDirectoryName(Assert.Single(Open(root)).Entry.Path)));
    }

    [Fact]
    public void Class_names_are_Unicode_unless_their_XML_declares_another_encoding()
    {
        Write("a.png", "a.txt=0 .5 .5 1 1\n1 .5 .5 1 1");
        File.WriteAllText(Path.Combine(root, "classes.txt"), "Bär\nBör", System.Text.Encoding.Latin1);
        string refusal = Assert.Throws<InvalidDataException>(() => Open(root)).Message;
        Assert.EndsWith("classes.txt is not UTF-8: line 1 has the byte 0xE4; save it as UTF-8", refusal, StringComparison.Ordinal);

        File.WriteAllText(Path.Combine(root, "classes.txt"), "Bär\nBör", System.Text.Encoding.Unicode);
        File.WriteAllText(Path.Combine(root, "README.txt"), "Über Bären", System.Text.Encoding.Latin1);
        File.WriteAllText(Path.Combine(root, "other.yaml"), "für: [", System.Text.Encoding.Latin1);
        Assert.Equal(["Bär", "Bör"], Open(root)[0].Boxes.Select(static box => box.Label));

        string xml = Voc(40, 20, 10, 5, 30, 10).Replace("cat", "Bär", StringComparison.Ordinal);
        File.WriteAllText(Path.Combine(root, "a.xml"), $"<?xml version='1.0' encoding='windows-1252'?>{xml}", System.Text.Encoding.Latin1);
        Assert.Equal("Bär 10 5 30 10", Describe(Open(root)[0]));
    }

    [Theory]
    [InlineData("names: &all\n  - dog\n  - >-\n    cat\nother: *all")]
    [InlineData("{\"nc\": 2, \"names\": [\"dog\", \"cat\"]}")]
    [InlineData("---\nnames: [cow]\ndownload: |\n  names: [a, b]\nnames: {0: dog, '1': !!str cat}")]
    public void Any_spelling_of_YAML_names_the_classes(string yaml) =>
        Assert.Equal(Cat, Describe(Assert.Single(Open(Write("a.png", "a.txt", $"data.yaml={yaml}")))));

    [Theory]
    [InlineData("nc: 2\nnames: [dog, 'cat]\n", "line 2")]
    [InlineData("names:\n  0: dog\n  one: cat\n", "line 3: invalid YAML: the keys of 'names' must be numbers")]
    [InlineData("names:\n- dog\n- [cat]\n", "line 3: invalid YAML: 'names' must hold plain values")]
    [InlineData("names: [dog, cat]\nx: [[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[", "line 2")]
    public void Invalid_YAML_is_refused_with_its_line(string yaml, string expected)
    {
        Write("a.png", "a.txt", $"data.yaml={yaml}");
        Assert.Contains($"data.yaml, {expected}", Assert.Throws<InvalidDataException>(() => Open(root)).Message, StringComparison.Ordinal);
    }

    [Fact]
    public void Versions_of_one_photo_in_two_splits_get_a_warning()
    {
        string[] stems = ["train/a_jpg.rf.1", "train/b_jpg.rf.2", "valid/a_jpg.rf.3"];
        Write([.. stems.SelectMany(static stem => (string[])[$"{stem}.png", $"{stem}.txt"])]);

        string warning = Assert.Single(new PreparedDetection(root, new(), initial: null).Notices.Texts(NoticeLevel.Warning));

        Assert.StartsWith("1 training image", warning, StringComparison.Ordinal);
        Assert.Contains("a_jpg.rf.1.png", warning, StringComparison.Ordinal);
    }

    [Fact]
    public void Images_without_objects_are_kept_and_boxes_without_an_area_are_counted()
    {
        AnnotatedImage[] found = Open(Write("a.png", "a.txt=", "b.png", "c.png", "c.txt=0 .5 .5 0 0\n0 .5 .5 1.01 1", "masks/c.png"));

        Assert.Equal(["", "", "0 0 0 40 20"], found.Select(Describe));
        Assert.Contains(notices, static notice => notice.Contains("1 box without an area", StringComparison.Ordinal));
        Assert.Contains(notices, static notice => notice.Contains("1 image without an annotation file", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("b.txt, line 2", "1 bad box", 2, "a.txt", "b.png", "b.txt=\n0 .9 .5 .5 .5")]
    [InlineData("b.txt, line 1", "1 bad box", 2, "a.txt", "b.png", "b.txt=0 20 10 5 5")]
    [InlineData("b.txt, line 1", "1 bad box", 2, "a.txt", "b.png", "b.txt=0 .5 .5 -.1 .1")]
    [InlineData("b.txt, line 1", "1 bad box", 2, "a.txt", "b.png", "b.txt=0 0,5 .5 .1 .1")]
    [InlineData("b.txt, line 1", "1 bad box", 2, "a.txt", "b.png", "b.txt=0 .5 .5 .1")]
    [InlineData("no class 2", "1 bad box", 2, "a.txt", "b.png", "b.txt=2 .5 .5 .1 .1", "classes.txt=dog\ncat")]
    [InlineData("b.txt", "1 missing image", 1, "a.txt", "b.txt")]
    [InlineData("b.png", "1 bad image", 1, "a.txt", "b.txt", "b.png=no image")]
    [InlineData("b.xml", "1 missing image", 1, "a.xml", "b.xml", "ImageSets/Main/train.txt=a\nb")]
    [InlineData("b.xml", "1 image with a bad annotation", 1, "a.xml", "b.png", "b.xml=<annotation><obj")]
    [InlineData("b.xml, object 1", "1 bad box", 2, "a.xml", "b.png", "b.xml=<annotation><object><name>x</name></object></annotation>")]
    [InlineData("b.png", "1 missing image", 1, "c.json=a.png,b.png")]
    [InlineData("lists b.png twice", "1 image with a bad annotation", 1, "b.png", "c.json=a.png,b.png,b.png")]
    [InlineData("one/b.png", "1 missing image", 2, "one/c.png", "two/b.png", "c.json=a.png,one/b.png,one/c.png")]
    public void Bad_input_is_refused_by_file_or_skipped_and_counted(string named, string counted, int left, params string[] files)
    {
        Write(["a.png", .. files]);

        string message = Assert.Throws<InvalidDataException>(() => Open(root)).Message;
        Assert.Contains(named, message, StringComparison.Ordinal);
        Assert.Contains("--skip-bad-rows", message, StringComparison.Ordinal);
        Assert.Equal(left, Open(root, skipBad: true).Length);
        Assert.Contains(notices, notice => notice.StartsWith($"skipped {counted}", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(5)]
    [InlineData(6)]
    [InlineData(7)]
    [InlineData(8)]
    public void Boxes_that_were_drawn_on_the_stored_pixels_follow_the_orientation(byte orientation)
    {
        (int left, int top, int right, int bottom) = WritePhoto("a.jpg", orientation);

        Assert.Equal($"cat {left} {top} {right} {bottom}", Describe(Open(Write($"a.xml={Voc(40, 20, 2, 5, 30, 10)}"))[0]));
        Assert.Equal($"cat {left} {top} {right} {bottom}", Describe(Open(Write($"a.xml={Voc(20, 40, left, top, right, bottom)}"))[0]));
    }

    [Theory]
    [InlineData(2)]
    [InlineData(3)]
    [InlineData(4)]
    public void An_orientation_that_keeps_the_size_follows_the_other_images(byte orientation)
    {
        (int left, int top, int right, int bottom) = WritePhoto("a.jpg", orientation);
        Assert.Equal("cat 2 5 30 10", Describe(Open(Write($"a.xml={Voc(40, 20, 2, 5, 30, 10)}"))[0]));

        WritePhoto("b.jpg", 6);
        Assert.Equal($"cat {left} {top} {right} {bottom}", Describe(Open(Write("b.xml"))[0]));
    }

    [Theory]
    [InlineData(false, "cat 2 5 8 35")]
    [InlineData(true, "")]
    public void Orienting_by_size_may_skip_a_box_that_fits_only_upright_but_never_refuses_it(bool skipBad, string expected)
    {
        WritePhoto("a.jpg", 6);
        string folder = Write($"a.xml={Voc(40, 20, 2, 5, 8, 35)}");

        Assert.Equal(expected, Describe(AnnotatedImages.Open(folder, skipBad, static _ => { }, orientsBySize: true)[0]));
    }

    [Theory]
    [InlineData("Label Studio", 10, "cat 2 5 8 10", false)]
    [InlineData("", 35, "cat 2 5 8 10", false)]
    [InlineData("", 10, "cat 10 2 15 8", true)]
    public void The_tool_or_another_box_overrules_the_stored_size(string tool, int otherBottom, string expected, bool warns)
    {
        WritePhoto("a.jpg", 6);
        WritePhoto("b.jpg", 8);
        File.WriteAllText(Path.Combine(root, "result.json"), $$"""
            {"info": {"contributor": "{{tool}}"}, "categories": [{"id": 0, "name": "cat"}],
             "images": [{"id": 0, "file_name": "a.jpg", "width": 40, "height": 20},
                        {"id": 1, "file_name": "b.jpg", "width": 40, "height": 20}],
             "annotations": [{"image_id": 0, "category_id": 0, "bbox": [2, 5, 6, 5]},
                             {"image_id": 1, "category_id": 0, "bbox": [0, 0, 5, {{otherBottom}}]}]}
            """);
        List<Notice> raised = [];

        Assert.Equal(expected, Describe(AnnotatedImages.Open(root, skipBad: false, raised.Add)[0]));
        Assert.Equal(warns, Assert.Single(raised).Level == NoticeLevel.Warning);
    }

    [Theory]
    [InlineData("1, 0.5, 0.375, 0.5, 0.25")]
    [InlineData("1,0.5,0.375,0.5,0.25,")]
    [InlineData("1;0.5; 0.375;0.5;0.25")]
    [InlineData("1 0,5 0,375 0,5 0,25")]
    public void YOLO_lines_may_have_commas_and_semicolons(string line) =>
        Assert.Equal(Cat, Describe(Open(Write("a.png", $"a.txt={line}", "classes.txt=dog\ncat"))[0]));

    [Theory]
    [InlineData("17")]
    [InlineData("0.93")]
    public void A_sixth_number_in_a_YOLO_line_is_ignored_with_a_note(string extra)
    {
        Assert.Equal(Cat, Describe(Open(Write("a.png", $"a.txt=1 0.5 0.375 0.5 0.25 {extra}", "classes.txt=dog\ncat"))[0]));
        Assert.Contains("sixth number", Assert.Single(notices), StringComparison.Ordinal);
    }

    [Fact]
    public void Retraining_names_the_classes_that_it_forgets()
    {
        Write([.. "abcde".SelectMany(static stem => (string[])[$"{stem}.png", $"{stem}.xml"])]);

        var data = new PreparedDetection(root, new(), new(ImagePreprocessing.ForImageNet(new(32, 32, 3)), ["dog", "cat"], []));

        Assert.Collection(
            data.Notices.Texts(NoticeLevel.Warning),
            static warning => Assert.Contains("stretches 5 of 5 images", warning, StringComparison.Ordinal),
            static warning => Assert.Contains("'dog', so", warning, StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void An_annotation_of_another_size_is_scaled_and_one_of_another_shape_is_refused()
    {
        Assert.Equal(Cat, Describe(Open(Write("a.png", $"a.xml={Voc(80, 40, 20, 10, 60, 20)}"))[0]));
        Assert.Throws<InvalidDataException>(() => Open(Write($"a.xml={Voc(20, 40, 1, 1, 5, 5)}")));
    }

    [Fact]
    public void No_copy_of_a_held_out_image_is_trained_on_under_rules_5()
    {
        Write([.. Enumerable.Range(0, 20).SelectMany(static image => (string[])[$"train/{image}.png", $"train/{image}.txt"])]);
        for (int image = 0; image < 20; image++)
        {
            File.Copy($"{root}/train/{image}.png", Write($"train/copy{image}.txt") + $"/train/copy{image}.png");
        }

        File.Copy($"{root}/train/0.png", Write("test/a.txt") + "/test/a.png");

        var data = new PreparedDetection(root, new() { Rules = new(5) }, initial: null);

        Assert.Equal((34, 4, 1), (data.Training.Length, data.Validation.Length, data.Test.Length));
        Assert.Empty(Hashes(data.Training).Intersect(Hashes([.. data.Validation, .. data.Test])));

        static IEnumerable<long> Hashes(AnnotatedImage[] part) => part.Select(static image => image.Scanned!.Hash);
    }

    private static string Describe(AnnotatedImage image) => string.Join("; ", image.Boxes.Select(box =>
        $"{box.Label} {box.Left * image.Size.Width:0} {box.Top * image.Size.Height:0} {box.Right * image.Size.Width:0} "
        + $"{box.Bottom * image.Size.Height:0}"));

    private static string Voc(int width, int height, int left, int top, int right, int bottom) =>
        $"""
        <annotation><filename>renamed.png</filename><size><width>{width}</width><height>{height}</height></size>
        <object><name>cat</name><bndbox><xmin>{left}</xmin><ymin>{top}</ymin><xmax>{right}.0</xmax><ymax>{bottom}</ymax></bndbox></object>
        </annotation>
        """;

    private static string Coco(string[] names)
    {
        IEnumerable<string> listed =
            names.Select(static (name, id) => $$"""{"id": {{id}}, "file_name": "{{name}}", "width": 40, "height": 20}""");
        IEnumerable<string> boxes =
            names.Select(static (_, id) => $$"""{"image_id": {{id}}, "category_id": 7, "bbox": [10, 5, 20.0, 5]}""");
        return $$"""
            {"categories": [{"id": 0, "name": "pets"}, {"id": 7, "name": "cat"}],
             "images": [{{string.Join(',', listed)}}], "annotations": [{{string.Join(',', boxes)}}]}
            """;
    }

    // The cat is the only white part of the stored image, so the decoder says where it is in the upright one.
    private (int Left, int Top, int Right, int Bottom) WritePhoto(string name, byte orientation)
    {
        byte[] stored = TestImages.Encode(
            20, 40, static (y, x) => TestImages.Gray(x is >= 2 and < 30 && y is >= 5 and < 10 ? 255 : 0), jpeg: true);
        TestImages.Save(Path.Combine(root, name),
        [
            .. stored[..2], 0xFF, 0xE1, 0, 34, .. "Exif\0\0MM\0*\0\0\0\b"u8, 0, 1, 0x01, 0x12, 0, 3, 0, 0, 0, 1, 0, orientation, 0, 0,
            0, 0, 0, 0, .. stored[2..],
        ]);
        var pixels = new byte[800];
        int width = orientation < 5 ? 40 : 20;
        ImageDecoder.Decode(File.ReadAllBytes(Path.Combine(root, name)), new(800 / width, width, 1), pixels);
        int first = Array.FindIndex(pixels, static gray => gray > 128), last = Array.FindLastIndex(pixels, static gray => gray > 128);
        return (first % width, first / width, (last % width) + 1, (last / width) + 1);
    }

    private AnnotatedImage[] Open(string path, bool skipBad = false) =>
        AnnotatedImages.Open(path, skipBad, notice => notices.Add(notice.Text));

    private string Write(params string[] files)
    {
        foreach (string[] file in files.Select(static file => file.Split('=', 2)))
        {
            string? text = (Path.GetExtension(file[0]), file.ElementAtOrDefault(1)) switch
            {
                (".json", [not '[', ..] names) => Coco(names.Split(',')),
                (".xml", null) => Voc(40, 20, 10, 5, 30, 10),
                (".txt", null) => Yolo,
                (_, var content) => content,
            };
            int gray = images += 2;
            TestImages.Save(
                Path.Combine(root, file[0]),
                text is null ? TestImages.Encode(20, 40, (_, _) => TestImages.Gray(gray)) : System.Text.Encoding.UTF8.GetBytes(text));
        }

        return root;
    }
}
