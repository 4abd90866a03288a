<!-- Locations for flat-vm.json. The NICs are in the reverse order of the GPUs. -->
<system version="1">
  <cpu numaid="0" arch="x86_64">
    <pci busid="ffff:ff:01.0" class="0x060400">
      <pci busid="0001:00:00.0" class="0x030200"/>
      <pci busid="0108:00:00.0" class="0x020700"/>
    </pci>
    <pci busid="ffff:ff:02.0" class="0x060400">
      <pci busid="0002:00:00.0" class="0x030200"/>
      <pci busid="0107:00:00.0" class="0x020700"/>
    </pci>
    <pci busid="ffff:ff:03.0" class="0x060400">
      <pci busid="0003:00:00.0" class="0x030200"/>
      <pci busid="0106:00:00.0" class="0x020700"/>
    </pci>
    <pci busid="ffff:ff:04.0" class="0x060400">
      <pci busid="0004:00:00.0" class="0x030200"/>
      <pci busid="0105:00:00.0" class="0x020700"/>
    </pci>
  </cpu>
  <cpu numaid="1" arch="x86_64">
    <pci busid="ffff:ff:05.0" class="0x060400">
      <pci busid="0005:00:00.0" class="0x030200"/>
      <pci busid="0104:00:00.0" class="0x020700"/>
    </pci>
    <pci busid="ffff:ff:06.0" class="0x060400">
      <pci busid="0006:00:00.0" class="0x030200"/>
      <pci busid="0103:00:00.0" class="0x020700"/>
    </pci>
    <pci busid="ffff:ff:07.0" class="0x060400">
      <pci busid="0007:00:00.0" class="0x030200"/>
      <pci busid="0102:00:00.0" class="0x020700"/>
    </pci>
    <pci busid="ffff:ff:08.0" class="0x060400">
      <pci busid="0008:00:00.0" class="0x030200"/>
      <pci busid="0101:00:00.0" class="0x020700"/>
    </pci>
  </cpu>
</system>
